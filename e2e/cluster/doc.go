// Package cluster tests a release's image and install.yaml on a real Kubernetes
// cluster, which package kubelab starts. Run the tests as root, after "scripts/deps.sh test long":
//
//	go test -tags long ./e2e/cluster -v -timeout 70m
//	go test -tags long ./e2e/cluster -v -timeout 40m -run TestIncident
//
// The first run builds Kubernetes into .cache/e2e, which takes about 14 minutes.
// CONTRIBUTING.md explains how to use prebuilt binaries instead.
//
// The tests share a cluster of two nodes. dnsguard runs on the first, and the second
// is the control.
//
//	TestAnswers    pods and hosts get the same answers on both nodes
//	TestCheckNode  scripts/check-node.sh passes, fails and cleans up when it should
//	TestIncident   c-ares clients with one UDP socket, while their CoreDNS pod hangs
//	TestGuardOnly  the same with the guard-only preset, which must add nothing to the node
//	TestFlap       a bypassed pod, while a CoreDNS pod that answers keeps turning unready
//	TestHeadless   clients of a headless Service, while its only pod is replaced
//	TestInstall    the quick start, the install guide and the plugin; see "make samples"
//	TestLosses     queries lost while components fail or restart
//	TestPolicies   NetworkPolicies have the same effect on both nodes
//	TestMigration  docs/guide/migrate.md and its rollback, under load
//	TestStatus     kubectl dnsguard status --all names an unresponsive CoreDNS pod
//	TestRBAC       the manifest's permissions suffice, and missing ones are reported
//	TestChart      the API server accepts the chart with each preset
//	TestSwitch     an annotation or a client-dependent Corefile turns interception off
//	TestRollout    an unreachable upstream stops a rollout, and a rollback repairs it
//	TestHelm       staged rollout, upgrade, rollback and removal under load, which leaves nothing
//
// With -proxy-mode iptables, the tests run with that mode of kube-proxy.
//
// TestRecord runs only with -record. It saves the metrics of incidents as input for the alert
// tests.
//
// TestPolicies uses kube-router. To use kind's engine, which needs nft_queue:
//
//	go build -C e2e/tools -o /tmp/ ./kube-network-policies
//	go test -tags long ./e2e/cluster -v -run TestPolicies -engine /tmp/kube-network-policies
package cluster
