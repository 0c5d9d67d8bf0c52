{{- $dashboard := .Values.dashboard | default dict }}
{{- if and $dashboard.enabled (not .Values.canary) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dnsguard.fullname" . }}-dashboard
  namespace: {{ $dashboard.namespace | default (include "dnsguard.namespace" .) }}
  labels:
    {{- merge (deepCopy ($dashboard.labels | default dict)) (include "dnsguard.labels" . | fromJson) | toYaml | nindent 4 }}
data:
  dnsguard.json: |
    {{- .Files.Get "dashboard.json" | trim | nindent 4 }}
{{- end }}
