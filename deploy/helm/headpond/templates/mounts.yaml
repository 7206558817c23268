{{- if .Values.mounts -}}
{{- $name := include "headpond.name" . -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-mounts
  namespace: {{ .Release.Namespace | quote }}
  {{- $hook := dict "helm.sh/hook" "post-install,post-upgrade,post-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
  {{- include "headpond.metadata" (list . "mounts" dict $hook) | nindent 2 }}
spec:
  backoffLimit: 1
  template:
    metadata: {{- include "headpond.podMetadata" (list . "mounts" "master") | nindent 6 }}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      {{- include "headpond.podSpec" (list . "mounts") | nindent 6 }}
      {{- include "headpond.systemNodes" . | nindent 6 }}
      affinity:
        nodeAffinity: {{- include "headpond.systemNodeAffinity" . | nindent 10 }}
      containers:
        {{- range $i, $mount := .Values.mounts }}
        - name: mount-{{ $i }}
          {{- include "headpond.image" (list $ "mounts") | nindent 10 }}
          args:
            - mount
            - {{ .path | quote }}
            - {{ .uri | quote }}
            - --update
            - --timeout=4m
            {{- if .readOnly }}
            - --read-only
            {{- end }}
            {{- include "headpond.storeOptions" .options | trim | nindent 12 }}
          env: {{- include "headpond.env" $ | nindent 12 }}
          resources: {{ include "headpond.jobResources" (list $ "10m" "64Mi") }}
          {{- include "headpond.containerSecurity" $ | nindent 10 }}
          volumeMounts: {{- include "headpond.volumeMounts" $ | nindent 12 }}
        {{- end }}
      volumes: {{- include "headpond.volumes" (list . "master") | nindent 8 }}
{{- end }}
