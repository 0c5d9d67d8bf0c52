{{- define "dnsguard.dnsService" -}}
{{ get (get .Values.config "kubernetes" | default dict) "dnsService" | default "kube-system/kube-dns" }}
{{- end }}

{{- define "dnsguard.control" -}}
{{ get .Values.config "control" | default "/run/dnsguard/control.sock" }}
{{- end }}

{{- define "dnsguard.http" -}}
{{ hasKey .Values.config "http" | ternary (get .Values.config "http") ":9453" }}
{{- end }}

{{- /* Where Prometheus finds a pod: nowhere without HTTP, and on loopback. */ -}}
{{- define "dnsguard.httpPort" -}}
{{- $http := include "dnsguard.http" . }}
{{- if not (regexMatch "^(127[.]|\\[::1\\])" $http) }}{{ regexFind "[0-9]+$" $http }}{{ end }}
{{- end }}

{{- /* Where kubelet does: on the node's loopback, or at the one address that is served. */ -}}
{{- define "dnsguard.probe" -}}
{{- $http := include "dnsguard.http" .root }}
{{- $host := regexReplaceAll ":[0-9]+$" $http "" | trimAll "[]" }}
{{- if has $host (list "" "0.0.0.0" "::") }}{{ $host = "127.0.0.1" }}{{ end }}
{{- dict "host" $host "path" .path "port" (regexFind "[0-9]+$" $http | int) | toJson }}
{{- end }}

{{- define "dnsguard.image" -}}
{{- if and .Values.image.tag .Values.image.digest }}
{{- fail "image.tag and image.digest are both set: only the digest would count; leave one empty" }}
{{- end }}
{{- .Values.image.repository }}{{ with .Values.image.digest }}@{{ . }}{{ else }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end }}
{{- end }}
