{{- $dashboard := .Values.dashboard | default dict }}
{{- if $dashboard.enabled }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: dnsguard-dashboard
  namespace: {{ $dashboard.namespace | default .Release.Namespace }}
  labels:
    {{- merge (dict "app.kubernetes.io/name" "dnsguard") ($dashboard.labels | default dict) | toYaml | nindent 4 }}
data:
  dnsguard.json: |
    {{- .Files.Get "dashboard.json" | trim | nindent 4 }}
{{- end }}
