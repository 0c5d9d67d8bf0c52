apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "dnsguard.labels" . }}
data:
  config.yaml: |
    {{- include "dnsguard.config" . | nindent 4 }}
