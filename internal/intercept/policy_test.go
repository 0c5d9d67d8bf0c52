//go:build linux

package intercept

import (
	"errors"
	"testing"

	"github.com/dnsguard/dnsguard/internal/health"
)

func TestDecide(t *testing.T) {
	why := errors.New("from the settings")
	up := facts{service: health.Healthy}
	outage := facts{service: health.Outage}
	silent := facts{service: health.Starting, allFamiliesOut: true, firstFamilyDown: true, sawNoEndpoints: true}
	var probing Settings
	probing.CheckAccess = true

	for _, tt := range []struct {
		name     string
		settings Settings
		facts    facts
		want     decision
	}{
		{"healthy", Settings{}, up, decision{state: Serving}},
		{"outage", Settings{}, outage, decision{state: Outage}},
		{"unsynced", Settings{}, facts{service: health.Unsynced}, decision{state: Unsynced}},
		{"cut off", Settings{}, facts{service: health.CutOff}, decision{CutOff, errCutOff, false}},
		{"waiting", Settings{Waiting: why}, up, decision{Waiting, why, false}},
		{"off", Settings{Off: why}, outage, decision{Off, why, false}},
		{"old kernel", Settings{}, facts{kernelTooOld: true}, decision{Off, errOldKernel, false}},
		{"standby", Settings{Standby: why}, up, decision{Off, why, true}},
		{"standby in an outage", Settings{Standby: why}, outage, decision{Outage, why, false}},
		{"observing", Settings{Observe: true}, up, decision{state: Observing}},
		{"observing without responses", Settings{Observe: true}, silent, decision{Observing, errUnreachable, false}},
		{"no response yet", Settings{}, silent, decision{Waiting, errNoResponse, false}},
		{"no endpoints", Settings{NoEndpoints: true}, silent, decision{Outage, errNoResponse, false}},
		{"no endpoints, unchecked", Settings{NoEndpoints: true}, facts{}, decision{Waiting, errNoResponse, false}},
		{"no endpoints earlier", probing, silent, decision{Outage, errNoResponse, false}},
	} {
		if got := decide(&tt.settings, tt.facts); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}
	}
}
