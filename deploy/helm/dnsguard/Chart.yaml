apiVersion: v2
name: dnsguard
description: A node-local DNS cache that fails open, and a guard against stale conntrack entries.
type: application
version: 0.1.0-rc.1 # of the next or latest release; see "Releasing" in CONTRIBUTING.md
appVersion: dev
kubeVersion: ">=1.25.0-0" # older versions are untested
home: https://github.com/dnsguard/dnsguard
sources: [https://github.com/dnsguard/dnsguard]
keywords: [dns, cache, coredns, nodelocaldns, conntrack, ebpf]
maintainers:
  - {name: The dnsguard authors, url: https://github.com/dnsguard/dnsguard}
annotations:
  artifacthub.io/category: networking
  artifacthub.io/license: Apache-2.0
