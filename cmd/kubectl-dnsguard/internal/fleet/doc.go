// Package fleet combines the status of all nodes, for kubectl dnsguard status --all.
//
// [Summarize] is a pure function. It groups the nodes' findings by code, severity and subject, and
// adds what no single node can observe: whether a DNS pod that does not respond to one node
// responds to others.
//
// The length of the text does not depend on the size of the cluster. The JSON is complete, and
// grows only with the number of nodes, since each probes a bounded sample of the DNS pods.
package fleet
