# As it stands, the chart is deploy/daemonset.yaml; a test compares them. Install into the
# namespace of the DNS Service, for kubelet tells its address to pods there only:
#
#     helm install dnsguard deploy/helm/dnsguard -n kube-system
#
# Other clusters: add -f presets/CLUSTER.yaml, more than one if need be.

image:
  repository: localhost/dnsguard # yours
  tag: "" # the chart's appVersion
  digest: "" # sha256:…, instead of a tag
  pullPolicy: IfNotPresent
imagePullSecrets: []

# dnsguard's configuration, printed as it is; docs/configuration.md has every key. The RBAC rules
# and the probes follow from it.
config:
  listen: [169.254.20.10]
  intercept: {mode: cluster-ip}

# Flags besides the configuration: --cache.size=64Mi. Keys of which the chart makes other
# things (control, http, intercept.mode and the Services) are refused here.
extraArgs: []

# The limit holds the kernel's buffers as well; the request is what Go's
# heap keeps to (GOMEMLIMIT): four fifths of the limit, and 48 MiB less than it at least.
resources:
  requests: {cpu: 100m, memory: 144Mi}
  limits: {memory: 192Mi}

updateStrategy:
  type: RollingUpdate
  rollingUpdate: {maxSurge: 0, maxUnavailable: 10%}
minReadySeconds: 5

nodeSelector: {kubernetes.io/os: linux}
tolerations:
  - operator: Exists
# Keep dnsguard.io/off in what you put in its place: it takes a node out.
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            - {key: dnsguard.io/off, operator: DoesNotExist}
            - {key: type, operator: NotIn, values: [virtual-kubelet]}
            - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
priorityClassName: system-node-critical

capabilities: [BPF, NET_ADMIN, NET_RAW, PERFMON]

# The ConfigMaps with CoreDNS's Corefile and what it imports, if there are any. Where those have rules
# by the client's address (view, or acl with net), CoreDNS has to see who asks, and no query is taken.
corefile: [coredns, coredns-custom]

podLabels: {}
podAnnotations: {}
extraVolumes: []
extraVolumeMounts: []

# For the Prometheus operator.
podMonitor:
  enabled: false
  labels: {}
  interval: 30s
prometheusRule:
  enabled: false
  labels: {}
  # The page that an alert's runbook_url points into: a heading for each alert.
  runbookURL: https://github.com/dnsguard/dnsguard/blob/main/docs/runbook.md
