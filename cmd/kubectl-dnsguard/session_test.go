package main

import (
	"reflect"
	"testing"

	"github.com/dnsguard/dnsguard/cmd/kubectl-dnsguard/internal/remote"
)

func TestOnePerImage(t *testing.T) {
	ready := remote.Daemon{Image: "v1", Phase: remote.Ready}
	stopped := remote.Daemon{Image: "v1", Phase: remote.NotRunning}
	upgraded := remote.Daemon{Image: "v2", Phase: remote.Unready}
	for name, tt := range map[string]struct{ daemons, want []remote.Daemon }{
		"ready first": {[]remote.Daemon{ready, stopped}, []remote.Daemon{ready}},
		"ready last":  {[]remote.Daemon{stopped, ready}, []remote.Daemon{ready}},
		"two images":  {[]remote.Daemon{ready, upgraded, stopped}, []remote.Daemon{ready, upgraded}},
	} {
		if got := onePerImage(tt.daemons); !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
	}
}
