apiVersion: v2
name: dnsguard
description: A node-local DNS cache that fails open, and a guard against stale conntrack entries.
type: application
version: 0.1.0
appVersion: dev
kubeVersion: ">=1.25.0-0" # older versions are untested
