apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "dnsguard.labels" . }}
data:
  config.yaml: |
    {{- toYaml .Values.config | nindent 4 }}
