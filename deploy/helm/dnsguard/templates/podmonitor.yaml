{{- $monitor := .Values.podMonitor | default dict }}
{{- if $monitor.enabled }}
{{- if eq (include "dnsguard.httpPort" .) "" }}{{ fail "podMonitor.enabled needs config.http, on an address that is not loopback" }}{{ end }}
# The pod declares no ports, because they would become host ports. The scrape address is
# built from its prometheus.io/port annotation instead.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ include "dnsguard.namespace" . }}
  labels:
    {{- merge (deepCopy ($monitor.labels | default dict)) (include "dnsguard.labels" . | fromJson) | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{ include "dnsguard.selectorLabels" . }}
  podMetricsEndpoints:
    - path: /metrics
      interval: {{ $monitor.interval }}
      honorLabels: true # keep the namespace label of dnsguard_workload_*
      relabelings:
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_container_init], regex: "false"}
        - {action: keep, sourceLabels: [__meta_kubernetes_pod_annotation_prometheus_io_port], regex: "[0-9]+"}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port], regex: "([0-9.]+);(.*)", replacement: "$1:$2", targetLabel: __address__}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_ip, __meta_kubernetes_pod_annotation_prometheus_io_port], regex: "(.*:.*);(.*)", replacement: "[$1]:$2", targetLabel: __address__}
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
        - {action: replace, sourceLabels: [__address__], targetLabel: instance}
        {{- with get $monitor "relabelings" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with get $monitor "metricRelabelings" }}
      metricRelabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
