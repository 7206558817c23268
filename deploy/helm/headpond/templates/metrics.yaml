{{- if .Values.metrics.podMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "headpond.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "headpond.labels" (list . "metrics") | nindent 4 }}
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
  labels: {{- include "headpond.labels" (list . "metrics") | nindent 4 }}
spec: {{- .Files.Get "monitoring/alerts.yaml" | nindent 2 }}
{{- end }}
{{- if .Values.metrics.dashboards }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "headpond.name" . }}-dashboards
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "headpond.labels" (list . "metrics") | nindent 4 }}
    grafana_dashboard: "1"
data: {{- (.Files.Glob "monitoring/dashboards/*.json").AsConfig | nindent 2 }}
{{- end }}
