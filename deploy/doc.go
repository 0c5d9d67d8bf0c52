// Package deploy tests the manifests, the Helm chart, the alerts and the dashboard. It
// is not linked into dnsguard.
//
// Each artifact is checked with the code that consumes it in a cluster: Helm renders
// the chart, the Kubernetes API types decode the objects strictly, and promtool
// evaluates the alerts. Arguments and configuration are passed to the dnsguard binary,
// and RBAC rules are enforced by a fake API server.
package deploy
