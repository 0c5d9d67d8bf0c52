apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ include "dnsguard.namespace" . }}
  labels: {{ include "dnsguard.labels" . }}
data:
  config.yaml: |
    {{- toYaml .Values.config | nindent 4 }}
