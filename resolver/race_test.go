//go:build race

package resolver

// raceEnabled disables allocation checks: sync.Pool drops items under the race detector.
const raceEnabled = true
