package dnswire

import "testing"

func TestZones(t *testing.T) {
	z := Zones[int]{}
	for i, zone := range []string{"Example.", "corp.example"} {
		if err := z.Add(zone, i+1); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]int{"example.": 1, "notcorp.example.": 1, `x\004corp.example.`: 1, "db.corp.example.": 2, "org.": 0, ".": 0} {
		if got, ok := z.Match(wireName(t, name)); got != want || ok != (want != 0) {
			t.Errorf("Match(%s) = %d, %v, want %d", name, got, ok, want)
		}
	}
	for _, zone := range []string{"EXAMPLE", "a..b"} {
		if z.Add(zone, 3) == nil {
			t.Errorf("Add(%q) succeeded", zone)
		}
	}
}
