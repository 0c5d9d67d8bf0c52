# RKE2 uses its own names for the DNS Service and its ConfigMap. Not tested on a real RKE2 cluster.
config:
  kubernetes: {dnsService: kube-system/rke2-coredns-rke2-coredns}
corefile: [rke2-coredns-rke2-coredns]
