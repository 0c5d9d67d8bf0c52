// Package metrics exports the daemon's state to Prometheus. docs/reference/metrics.md describes
// each metric.
//
// It reads the components' Stats at each scrape and keeps no state. That keeps the Prometheus
// client out of the libraries and off the query path.
//
// # Invariants
//
//   - No label holds a query name or a client's address.
//   - A counter that an alert uses is exported from 0, because rate() misses the first increase of
//     a new series.
package metrics
