//go:build linux

package main

import "testing"

func TestOverheadOf(t *testing.T) {
	// The host's speed halves after each round.
	drifting := func(cpu float64) []cost { return []cost{{cpu: cpu / 2}, {cpu: cpu}, {cpu: cpu * 2}} }
	base := [][]cost{drifting(1400), drifting(1400), drifting(1400), drifting(1400)}
	own := [][]cost{drifting(1500), drifting(1500), drifting(2000), drifting(2000)}
	own[0][0].cpu *= 100 // an interrupted turn

	want := overhead{total: 1750, added: 350, noise: 1750 * 0.25, speed: 0.8}
	if got := overheadOf(own, base); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
