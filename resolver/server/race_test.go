//go:build linux && race

package server

// raceEnabled disables allocation checks: sync.Pool drops items under the race detector.
const raceEnabled = true
