{{- $namespace := (splitn "/" 2 (include "dnsguard.dnsService" .))._0 }}
{{- if ne $namespace (include "dnsguard.namespace" .) }}
{{- fail (printf "install into the namespace of config.kubernetes.dnsService, %s (now %s), or set namespaceOverride to it: kubelet passes a Service's address only to pods in its namespace" $namespace (include "dnsguard.namespace" .)) }}
{{- end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ include "dnsguard.namespace" . }}
  labels: {{ include "dnsguard.labels" . }}
