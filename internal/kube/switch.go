package kube

import "strings"

// Switch is the value of a boolean annotation, or "" if that is absent or empty.
type Switch string

// maxSwitchLength bounds what is kept of a value, which a tenant can make 256 KiB long.
const maxSwitchLength = 32

func newSwitch(value string) Switch {
	if len(value) > maxSwitchLength {
		return Switch(value[:maxSwitchLength] + "...")
	}
	return Switch(value)
}

// On reports whether the value is true, on, yes or 1, in any case.
func (s Switch) On() bool {
	switch strings.ToLower(string(s)) {
	case "true", "on", "yes", "1":
		return true
	}
	return false
}

// Off reports whether a value is set that is not [Switch.On], so that a typo does not defeat an off
// switch.
func (s Switch) Off() bool { return s != "" && !s.On() }

// Unrecognized reports whether the switch is off, but not by false, off, no or 0, in any case.
func (s Switch) Unrecognized() bool {
	switch strings.ToLower(string(s)) {
	case "false", "off", "no", "0":
		return false
	}
	return s.Off()
}
