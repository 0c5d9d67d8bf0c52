{{- $rule := .Values.prometheusRule | default dict }}
{{- if and $rule.enabled (not .Values.canary) }}
{{- $groups := .Files.Get "rules.yaml" }}
{{- with $rule.runbookURL }}
{{- $groups = regexReplaceAll "(runbook_url: )[^#]*" $groups (printf "${1}%s" (replace "$" "$$" .)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ include "dnsguard.namespace" . }}
  labels:
    {{- merge (deepCopy ($rule.labels | default dict)) (include "dnsguard.labels" . | fromJson) | toYaml | nindent 4 }}
spec:
  {{- $groups | nindent 2 }}
{{- end }}
