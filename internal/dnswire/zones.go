package dnswire

import "fmt"

// Zones maps DNS zones to values. The keys are lowercased wire-format names.
type Zones[T any] map[string]T

// Add sets the value of a zone given as text, such as "." or "cluster.local". It returns an error
// if the name is invalid or already present.
func (z Zones[T]) Add(zone string, value T) error {
	name, err := ParseName(zone)
	if err != nil {
		return err
	}
	if _, ok := z[string(name)]; ok {
		return fmt.Errorf("zone %q is listed twice", zone)
	}
	z[string(name)] = value
	return nil
}

// Match returns the value of the longest zone that contains name, a lowercased wire-format name.
// It does not allocate.
func (z Zones[T]) Match(name []byte) (value T, ok bool) {
	for off := 0; off < len(name) && !ok; off += 1 + int(name[off]) {
		value, ok = z[string(name[off:])]
	}
	return value, ok
}
