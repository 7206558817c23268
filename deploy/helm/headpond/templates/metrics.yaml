{{- if .Values.metrics.podMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "headpond.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "metrics" .Values.metrics.labels) | nindent 2 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: headpond
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  podMetricsEndpoints:
    - port: http
    {{- if .Values.csi.enabled }}
    - port: csi-http
    {{- end }}
    {{- if (.Values.csi.lazy).enabled }}
    - port: keeper-http
    {{- end }}
{{- end }}
{{- if .Values.metrics.alerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "headpond.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "metrics" .Values.metrics.labels) | nindent 2 }}
{{- /* Alertmanager routes and inhibits by `namespace`, which most expressions aggregate away. */}}
{{- $alerts := .Files.Get "monitoring/alerts.yaml" | fromYaml }}
{{- range $group := $alerts.groups }}
{{- range $rule := $group.rules }}
{{- $_ := mergeOverwrite $rule.labels (dict "namespace" $.Release.Namespace) ($.Values.metrics.alertLabels | default dict) }}
{{- /* Another release's masters must not hide that these are down. FUSE mounts run in their users' namespaces. */}}
{{- if $.Values.metrics.podMonitor }}
{{- $own := printf "namespace=%q" $.Release.Namespace }}
{{- $expr := regexReplaceAll `\bheadpond_(master|journal|worker|gateway|tls|csi|controller)_\w+` $rule.expr (printf "${0}{%s}" $own) }}
{{- $_ := set $rule "expr" (replace (printf "%s}{" $own) (printf "%s," $own) $expr) }}
{{- end }}
{{- with $.Values.metrics.runbookUrl }}
{{- $_ := set $rule.annotations "runbook_url" (printf "%s/%s" (trimSuffix "/" .) $rule.annotations.runbook) }}
{{- end }}
{{- end }}
{{- end }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}
{{- if .Values.metrics.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "headpond.name" . }}-dashboards
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "metrics" (merge (dict "grafana_dashboard" "1") (.Values.metrics.labels | default dict))) | nindent 2 }}
data: {{- (.Files.Glob "monitoring/dashboards/*.json").AsConfig | nindent 2 }}
{{- end }}
