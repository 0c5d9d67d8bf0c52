package kube

import (
	"os"
	"testing"

	utilruntime "k8s.io/apimachinery/pkg/util/runtime"
)

func TestMain(m *testing.M) {
	utilruntime.ErrorHandlers = nil // their rate limiter mixes real and virtual time
	os.Exit(m.Run())
}
