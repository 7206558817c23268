{{- if .Values.mounts -}}
{{- $name := include "headpond.name" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-mounts
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "headpond.labels" (list . "mounts") | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 1
  template:
    metadata:
      labels: {{- include "headpond.labels" (list . "mounts") | nindent 8 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "headpond.podSpec" . | nindent 6 }}
      {{- include "headpond.systemNodes" . | nindent 6 }}
      containers:
        {{- range $i, $mount := .Values.mounts }}
        - name: mount-{{ $i }}
          {{- include "headpond.image" $ | nindent 10 }}
          args:
            - mount
            - {{ .path | quote }}
            - {{ .uri | quote }}
            - --if-absent
            - --timeout=4m
            {{- if .readOnly }}
            - --read-only
            {{- end }}
            {{- range $key, $value := .options }}
            - {{ printf "--option=%s=%s" $key (ternary $value (toJson $value) (kindIs "string" $value)) | quote }}
            {{- end }}
          env: {{- include "headpond.env" $ | nindent 12 }}
          resources: { requests: { cpu: 10m, memory: 64Mi } }
          {{- include "headpond.containerSecurity" $ | nindent 10 }}
          volumeMounts: {{- include "headpond.volumeMounts" $ | nindent 12 }}
        {{- end }}
      volumes: {{- include "headpond.volumes" (list . "master") | nindent 8 }}
{{- end }}
