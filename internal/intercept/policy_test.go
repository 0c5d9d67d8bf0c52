package intercept

import (
	"testing"
	"time"
)

func TestDecide(t *testing.T) {
	type o = observation
	for _, tt := range []struct {
		name    string
		in      observation
		verdict Verdict
		action  action
	}{
		{"new client waits", o{}, Unknown, hold},
		{"expired lease waits", o{last: Allowed}, Allowed, hold},
		{"denied client does not wait", o{last: Denied}, Denied, bypass},

		{"normal", o{probes: answered}, Allowed, serve},
		{"policy removed", o{probes: answered, last: Denied}, Allowed, serve},
		{"reply ends the forward limit", o{probes: answered, controls: lost, last: Allowed, sinceReply: time.Hour}, Allowed, serve},

		{"policy", o{probes: lost, controls: answered}, Denied, bypass},
		{"revocation", o{probes: lost, controls: answered, last: Allowed}, Denied, bypass},
		{"inconclusive, new client", o{probes: lost}, Unknown, bypass},
		{"inconclusive, allowed client", o{probes: lost, last: Allowed}, Allowed, bypass},

		{"node cut off", o{probes: answered, cutOff: true}, Allowed, bypass},
		{"node cut off is not an outage", o{controls: lost, cutOff: true, last: Allowed}, Allowed, bypass},

		{"outage, allowed client", o{probes: lost, controls: lost, last: Allowed}, Allowed, serve},
		{"outage, allowed client does not wait", o{controls: lost, last: Allowed}, Allowed, serve},
		{"outage, denied client", o{probes: lost, controls: lost, last: Denied}, Denied, bypass},
		{"outage, new pod", o{controls: lost}, Unknown, bypass},
		{"outage, at the forward limit", o{controls: lost, last: Allowed, sinceReply: 5 * time.Minute}, Allowed, serve},
		{"outage, past the forward limit", o{controls: lost, last: Allowed, sinceReply: 5*time.Minute + 1}, Allowed, serveCached},
	} {
		if verdict, action := decide(tt.in); verdict != tt.verdict || action != tt.action {
			t.Errorf("%s: decide(%+v) = %v, action %d; want %v, action %d", tt.name, tt.in, verdict, action, tt.verdict, tt.action)
		}
	}
}
