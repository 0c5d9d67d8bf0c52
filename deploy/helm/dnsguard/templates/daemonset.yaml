{{- $control := include "dnsguard.control" . }}
{{- $port := include "dnsguard.httpPort" . }}
{{- if hasKey (.Values.podAnnotations | default dict) "prometheus.io/port" }}
{{- fail "podAnnotations: prometheus.io/port is derived from config.http" }}
{{- end }}
{{- if not (has (dig "rollingUpdate" "maxSurge" 0 (.Values.updateStrategy | default dict) | toString) (list "0" "0%" "<nil>")) }}
{{- fail "updateStrategy.rollingUpdate.maxSurge must be 0, because the old pod would answer the new pod's probes: use maxUnavailable" }}
{{- end }}
{{- range .Values.extraArgs }}
{{- if regexMatch "^--?(config|cache[.]size|limits[.]inFlight|control|http|kubernetes[.](source|dnsService|watchPods)|intercept[.]mode|guard[.]enabled)(=|$)" . }}
{{- fail (printf "extraArgs: %s belongs in config, where the chart can see it" .) }}
{{- end }}
{{- end }}
{{- if and (get .Values.securityContext "runAsNonRoot") (eq (get .Values.securityContext "runAsUser" | toString) "0") }}
{{- fail "securityContext.runAsUser is 0, so the container could not start: also set securityContext.runAsNonRoot to false" }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "dnsguard.fullname" . }}
  namespace: {{ include "dnsguard.namespace" . }}
  labels: {{ include "dnsguard.labels" . }}
spec:
  selector:
    matchLabels: {{ include "dnsguard.selectorLabels" . }}
  updateStrategy:
    {{- toYaml .Values.updateStrategy | nindent 4 }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  template:
    metadata:
      labels:
        {{- merge (include "dnsguard.selectorLabels" . | fromJson) (.Values.podLabels | default dict) (.Values.commonLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        {{- $checksum := dict "checksum/config" (toYaml .Values.config | sha256sum) }}
        {{- $scrape := ternary (dict "prometheus.io/scrape" "true" "prometheus.io/port" $port) dict (ne $port "") }}
        {{- merge (.Values.podAnnotations | default dict) $scrape $checksum | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ include "dnsguard.fullname" . }}
      priorityClassName: {{ .Values.priorityClassName }}
      nodeSelector: {{ .Values.nodeSelector | toJson }}
      tolerations: {{ .Values.tolerations | toJson }}
      affinity: {{ include "dnsguard.affinity" . }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      hostNetwork: true
      dnsPolicy: Default
      enableServiceLinks: true
      terminationGracePeriodSeconds: 30
      containers:
        - name: dnsguard
          image: {{ include "dnsguard.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [dnsguard]
          args: {{ concat (list "run" "--config=/etc/dnsguard/config.yaml") (.Values.extraArgs | default list) | toJson }}
          env:
            {{- include "dnsguard.env" . | nindent 12 }}
          resources: {{ .Values.resources | toJson }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          {{- if include "dnsguard.http" . }}
          livenessProbe:
            httpGet: {{ include "dnsguard.probe" (dict "root" . "path" "/healthz") }}
            initialDelaySeconds: 3
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 30
          readinessProbe:
            httpGet: {{ include "dnsguard.probe" (dict "root" . "path" "/readyz") }}
            initialDelaySeconds: 3
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          {{- end }}
          volumeMounts:
            - {name: config, mountPath: /etc/dnsguard, readOnly: true}
            - {name: run, mountPath: {{ dir $control }}}
            - {name: corefile, mountPath: /etc/coredns, readOnly: true}
            {{- range $i, $name := rest .Values.corefile }}
            - {name: corefile-imports-{{ $i }}, mountPath: /etc/coredns/{{ $name }}, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ include "dnsguard.fullname" . }}}
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: corefile
          configMap: {name: {{ first .Values.corefile }}, optional: true}
        {{- range $i, $name := rest .Values.corefile }}
        - name: corefile-imports-{{ $i }}
          configMap: {name: {{ $name }}, optional: true}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
