{{- if .Values.csi.enabled -}}
{{- if ne (dig "worker" "files" "ready" (.Values.config | default dict) | toString) "ready" -}}
{{- fail "the CSI driver needs config.worker.files: ready; set csi.enabled to false to run without it" -}}
{{- end -}}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.headpond.dev
  {{- include "headpond.metadata" (list . "csi") | nindent 2 }}
spec:
  attachRequired: false
  podInfoOnMount: true
  # The files are the cache's own, and readable by all users.
  fsGroupPolicy: None
  volumeLifecycleModes: [Ephemeral, Persistent]
  tokenRequests:
    - audience: headpond
{{- end }}
