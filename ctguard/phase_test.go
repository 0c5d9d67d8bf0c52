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

func TestNextPause(t *testing.T) {
	const s = time.Second
	unknown := endpointRecord{probeUntil: time.Now().Add(time.Hour)}
	for _, tt := range []struct {
		name                   string
		endpoint               endpointRecord
		result                 probeResult
		previous, want, jitter time.Duration
	}{
		{"ready and answered", endpointRecord{phase: phaseReady, answered: true}, responsive, s, 0, 0},
		{"ready, first failure", endpointRecord{phase: phaseReady}, inconclusive, s, 5 * s, 0},
		{"ready, later failure", endpointRecord{phase: phaseReady}, inconclusive, 5 * s, 10 * s, 0},
		{"ready, longest backoff", endpointRecord{phase: phaseReady}, inconclusive, 200 * s, 300 * s, 0},
		{"terminating", endpointRecord{phase: phaseTerminating}, responsive, 10 * s, s, s / 4},
		{"unknown and unanswered", unknown, inconclusive, 10 * s, s, s / 4},
		{"unknown and answered", unknown, responsive, 10 * s, 5 * s, 0},
	} {
		if got := tt.endpoint.nextPause(tt.result, tt.previous); (got - tt.want).Abs() > tt.jitter {
			t.Errorf("%s: pause %v, want %v ± %v", tt.name, got, tt.want, tt.jitter)
		}
	}
}
