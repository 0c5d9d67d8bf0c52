// Package histogram records latency distributions for packages that do not own metrics.
//
// All histograms have the same buckets, so the zero value is usable, a copy is a snapshot, and any
// two can be merged.
package histogram
