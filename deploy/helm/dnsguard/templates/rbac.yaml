{{- $fullname := include "dnsguard.fullname" . }}
{{- $config := .Values.config }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $fullname }}
  namespace: {{ include "dnsguard.namespace" . }}
  labels: {{ include "dnsguard.labels" $ }}
rules:
  - apiGroups: [""]
    resources: [services]
    resourceNames: {{ include "dnsguard.dnsService" . | base | list | toJson }}
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $fullname }}
  namespace: {{ include "dnsguard.namespace" . }}
  labels: {{ include "dnsguard.labels" $ }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $fullname }}}
subjects:
  - {kind: ServiceAccount, name: {{ $fullname }}, namespace: {{ include "dnsguard.namespace" . }}}
---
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
  - {kind: ServiceAccount, name: {{ $fullname }}, namespace: {{ include "dnsguard.namespace" . }}}
