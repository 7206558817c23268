{{- if .Values.metrics.podMonitor -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "headpond.name" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "headpond.labels" (list . "metrics") | nindent 4 }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: headpond
      app.kubernetes.io/instance: {{ .Release.Name | quote }}
  podMetricsEndpoints:
    - port: http
{{- end }}
