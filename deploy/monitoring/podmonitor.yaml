# For the Prometheus operator. The pod declares no ports, because they would become host ports.
# The scrape address is built from its prometheus.io/port annotation instead.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: dnsguard
  namespace: kube-system
  labels: {app.kubernetes.io/name: dnsguard, app.kubernetes.io/instance: dnsguard}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: dnsguard} # every release, including a canary
  podMetricsEndpoints:
    - path: /metrics
      interval: 30s
      honorLabels: true # keep the namespace label of dnsguard_workload_*
      relabelings:
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_container_init], regex: "false"}
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_annotation_prometheus_io_port], regex: "[0-9]+"}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port], regex: "([0-9.]+);(.*)", replacement: "$1:$2", targetLabel: __address__}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port], regex: "(.*:.*);(.*)", replacement: "[$1]:$2", targetLabel: __address__}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
        - {action: replace, sourceLabels: [__address__], targetLabel: instance}
