package check

import "testing"

func TestGuardExceptions(t *testing.T) {
	unready := window(Unready, 10, 20)
	stalled := window(WatchStalled, 15, 60)
	slow := window(ResolverSlow, 0, 60)
	lost := func(at float64, options ...func(*Lookup)) Lookup { return lookup(at, timeout, old, options...) }
	lostOnSocket := func(at float64) Lookup { return lost(at, optedOut, keepsSocket) }
	for _, tt := range []struct {
		name    string
		windows windows
		lookups lookups
		want    Rule
	}{
		{"in flight at the first sweep", windows{unready}, lookups{lost(10, optedOut)}, excused},
		{"the same with the cache", windows{unready}, lookups{lost(10)}, NeverWorse},
		{"a new flow", windows{unready}, lookups{lost(10.3, optedOut)}, NeverWorse},
		{"a kept socket, once a second", windows{unready}, lookups{lostOnSocket(12), lostOnSocket(13)}, excused},
		{"more often", windows{unready}, lookups{lostOnSocket(12), lostOnSocket(12.5)}, excused + NeverWorse},
		{"after the return", windows{unready}, lookups{lostOnSocket(21)}, NeverWorse},
		{"after an unseen return", windows{unready, stalled}, lookups{lostOnSocket(39)}, excused},
		{"long after an unseen return", windows{unready, stalled}, lookups{lostOnSocket(41)}, NeverWorse},
		{"a slow reply", windows{unready, slow}, lookups{lost(12, outside)}, excused},
		{"a prompt reply beside slow ones", windows{unready, slow}, lookups{lost(12)}, NeverWorse},
	} {
		if got := verdict(history(tt.windows, tt.lookups)); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}
