{{- /* A Role in each namespace that has a Service of the configuration. */ -}}
{{- $fullname := include "dnsguard.fullname" . }}
{{- $config := .Values.config }}
{{- $dns := get (get $config "kubernetes" | default dict) "dnsService" | default "kube-system/kube-dns" }}
{{- $guard := get $config "guard" | default dict }}
{{- $guarded := list }}
{{- if ne (toString (get $guard "enabled")) "false" }}
{{- $guarded = get $guard "services" | default (list $dns) }}
{{- end }}
{{- $services := dict }}
{{- range uniq (append $guarded $dns) }}
{{- $name := splitn "/" 2 . }}
{{- $_ := set $services $name._0 (append (get $services $name._0 | default list) $name._1) }}
{{- end }}
{{- range $namespace := keys $services | sortAlpha }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $fullname }}
  namespace: {{ $namespace }}
  labels: {{ include "dnsguard.labels" $ }}
rules:
  - apiGroups: [""]
    resources: [services]
    resourceNames: {{ get $services $namespace | toJson }}
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $fullname }}
  namespace: {{ $namespace }}
  labels: {{ include "dnsguard.labels" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $fullname }}}
subjects:
  - {kind: ServiceAccount, name: {{ $fullname }}, namespace: {{ $.Release.Namespace }}}
---
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $fullname }}
  labels: {{ include "dnsguard.labels" $ }}
rules:
  - apiGroups: [""]
    resources: [{{ if dig "kubernetes" "watchPods" true $config }}pods, namespaces, {{ end }}services]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $fullname }}
  labels: {{ include "dnsguard.labels" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $fullname }}}
subjects:
  - {kind: ServiceAccount, name: {{ $fullname }}, namespace: {{ .Release.Namespace }}}
