apiVersion: v1
kind: ConfigMap
metadata:
  name: dnsguard
  namespace: {{ .Release.Namespace }}
  labels: {app.kubernetes.io/name: dnsguard}
data:
  config.yaml: |
    {{- include "dnsguard.config" . | nindent 4 }}
