package kube

import (
	"strings"
	"testing"
)

func TestSwitch(t *testing.T) {
	type meaning struct{ on, off, unrecognized bool }
	for want, values := range map[meaning][]string{
		{}:                              {""},
		{on: true}:                      {"true", "True", "ON", "yes", "1"},
		{off: true}:                     {"false", "False", "off", "NO", "0"},
		{off: true, unrecognized: true}: {"flase", "enabled", "true ", `"true"`, "2", strings.Repeat("true", 1000)},
	} {
		for _, value := range values {
			s := newSwitch(value)
			if got := (meaning{s.On(), s.Off(), s.Unrecognized()}); got != want {
				t.Errorf("%q is %+v, want %+v", s, got, want)
			}
			if len(s) > maxSwitchLength+len("...") {
				t.Errorf("%d bytes of the value are kept", len(s))
			}
		}
	}
}
