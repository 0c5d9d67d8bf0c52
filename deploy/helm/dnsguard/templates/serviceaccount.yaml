{{- $namespace := (splitn "/" 2 (include "dnsguard.dnsService" .))._0 }}
{{- if ne $namespace .Release.Namespace }}
{{- fail (printf "install into the namespace of config.kubernetes.dnsService, %s (now %s): kubelet passes a Service's address only to pods in its namespace" $namespace .Release.Namespace) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{ include "dnsguard.labels" . }}
