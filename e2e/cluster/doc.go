// Package cluster holds the tests of dnsguard on real Kubernetes nodes: package kubelab starts
// them, and its doc.go draws them. What is installed is the product's own image and
// deploy/daemonset.yaml, unedited. It is a module of its own, so that none of that is a
// dependency of dnsguard:
//
//	e2e/tools      pins the cluster's programs; built once into .cache/e2e
//	e2e/kubelab    starts them
//	e2e            the cases
//	e2e/testdata   a c-ares client, compiled by the test
//
// As root, with what "scripts/deps.sh test" installs:
//
//	go test -C e2e/cluster -v ./...
//	go test -C e2e/cluster -v -run TestIncident .
//
// The first run builds the programs, which takes many minutes.
//
// # Cases
//
// All share one cluster of two nodes, with dnsguard on the first: what clients on the second
// lose at the same time is what dnsguard has to prevent.
//
//	TestLosses     CoreDNS, nodes, dnsguard, kubelet, containerd, kube-proxy and the API
//	               server are replaced, killed, hung or broken while clients ask; "make
//	               losses" writes docs/LOSSES.md
//	TestIncident   meshes' clients, and the CoreDNS pod behind their flows hangs
//	TestAnswers    what pods and nodes ask is answered alike with and without dnsguard
//	TestCapacity   with -record: what a node with dnsguard costs the API server and CoreDNS
//	TestBusy       with -record: dnsguard is killed and rolled out under thousands of queries a second
//	TestRecord     with -record: what dnsguard's metrics say in incidents, for the alerts' test
//	TestStatus     dnsguard status --all names a CoreDNS pod that hangs
//	TestRights     the manifest's rights are enough, and what happens without them
//	TestChart      the API server takes the chart, with each preset
//	TestMigration  docs/guide/migrate.md, from NodeLocal DNSCache and back, while pods ask
//	TestSwitch     one annotation has all queries take the ordinary path
//	TestRemove     NodeLocal DNSCache's address works, and nothing is left of dnsguard
//	TestPolicies   beside an engine for NetworkPolicies pods get what they get without dnsguard
//
// TestPolicies runs kube-router's engine. That of kind needs a kernel with nft's queue, and is built
// and run on demand:
//
//	go build -C e2e/tools -o /tmp/ ./kube-network-policies
//	go test -C e2e/cluster -v -run TestPolicies . -engine /tmp/kube-network-policies
package cluster
