package ctguard

import (
	"testing"
	"time"
)

// A failed probe counts only until a snapshot shows that the endpoint is ready or has stopped.
func TestEndpointPhases(t *testing.T) {
	for _, tt := range []struct {
		name         string
		from         phase
		listed       Endpoint
		want         phase
		unresponsive bool
	}{
		{"never listed", phaseUnknown, Endpoint{}, phaseUnknown, true},
		{"the snapshot catches up", phaseUnknown, Endpoint{Serving: true}, phaseReady, false},
		{"first listed while it exits", phaseUnknown, Endpoint{Terminating: true}, phaseStopped, false},
		{"still terminating", phaseTerminating, Endpoint{Serving: true, Terminating: true}, phaseTerminating, true},
		{"a new pod has the address", phaseTerminating, Endpoint{Serving: true}, phaseReady, false},
		{"removed", phaseTerminating, Endpoint{}, phaseStopped, false},
	} {
		e := endpointRecord{phase: tt.from, unresponsive: true}
		e.update(tt.listed, time.Now())
		if e.phase != tt.want || e.unresponsive != tt.unresponsive {
			t.Errorf("%s: phase %d, unresponsive %v; want %d, %v", tt.name, e.phase, e.unresponsive, tt.want, tt.unresponsive)
		}
	}
}
