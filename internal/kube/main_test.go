package kube

import (
	"os"
	"testing"

	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"github.com/dnsguard/dnsguard/e2e/testbed/hostenv"
)

func TestMain(m *testing.M) {
	hostenv.UnsetClusterVariables()
	utilruntime.ErrorHandlers = nil // their rate limiter mixes real and virtual time
	os.Exit(m.Run())
}
