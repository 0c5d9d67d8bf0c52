//go:build linux

package intercept

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/dnsguard/dnsguard/internal/health"
	"github.com/dnsguard/dnsguard/internal/intercept/listener"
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

func TestListenerClients(t *testing.T) {
	var direct Settings
	direct.Upstreams = []netip.Addr{netip.MustParseAddr("192.0.2.53")}
	silent := facts{allFamiliesOut: true}
	overTCP := facts{allFamiliesOut: true, onlyOverTCP: true}

	for _, tt := range []struct {
		name     string
		state    State
		settings Settings
		facts    facts
		want     listener.Clients
	}{
		{"outage", Outage, Settings{}, silent, listener.AllClients},
		{"cut off", CutOff, direct, facts{}, listener.NoClients},
		{"cut off, but TCP works", CutOff, Settings{}, facts{onlyOverTCP: true}, listener.HostClients},
		{"no response", Waiting, Settings{}, silent, listener.NoClients},
		{"no response, but TCP works", Waiting, Settings{}, overTCP, listener.HostClients},
		{"no response, but another upstream", Waiting, direct, silent, listener.HostClients},
		{"unchecked", Waiting, direct, facts{}, listener.NoClients},
		{"waiting for the cluster", Waiting, Settings{Waiting: errors.New("no list")}, overTCP, listener.NoClients},
		{"off", Off, direct, overTCP, listener.NoClients},
	} {
		if got := listenerClients(tt.state, &tt.settings, tt.facts); got != tt.want {
			t.Errorf("%s: got %d, want %d", tt.name, got, tt.want)
		}
	}
}
