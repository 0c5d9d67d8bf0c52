# Kubespray names the DNS Service coredns. By default it also runs NodeLocal DNSCache, and kubelet
# gives pods that cache's address: follow docs/guide/migrate.md#kubespray to replace it.
# Not tested on a real Kubespray cluster.
config:
  listen: [169.254.25.10] # nodelocaldns_ip in the inventory
  kubernetes: {dnsService: kube-system/coredns}
