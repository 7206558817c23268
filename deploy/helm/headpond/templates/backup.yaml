{{- if (.Values.backup).uri -}}
{{- $component := list . "backup" -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "headpond.name" . }}-backup
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  schedule: {{ .Values.backup.schedule | default "7 * * * *" | quote }}
  # Replace would delete a backup that outlasts the schedule, every time, and no Job would ever fail.
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 7200
      template:
        metadata: {{- include "headpond.podMetadata" (list . "backup" "master") | nindent 10 }}
        spec:
          # The masters read the backups in a restore, so one workload identity serves both.
          serviceAccountName: {{ include "headpond.name" . }}-master
          restartPolicy: Never
          {{- include "headpond.podSpec" $component | nindent 10 }}
          {{- include "headpond.systemNodes" . | nindent 10 }}
          affinity:
            nodeAffinity: {{- include "headpond.systemNodeAffinity" . | nindent 14 }}
          containers:
            - name: backup
              {{- include "headpond.image" $component | nindent 14 }}
              args:
                - journal
                - backup
                - {{ .Values.backup.uri | quote }}
                - --keep={{ .Values.backup.keep | default 48 }}
                {{- include "headpond.storeOptions" .Values.backup.options | trim | nindent 16 }}
              env: {{- include "headpond.env" . | nindent 16 }}
              envFrom: {{ toJson .Values.envFrom }}
              resources: {{ include "headpond.jobResources" (list . "50m" "256Mi") }}
              {{- include "headpond.containerSecurity" . | nindent 14 }}
              volumeMounts: {{- include "headpond.volumeMounts" . | nindent 16 }}
          volumes: {{- include "headpond.volumes" (list . "master") | nindent 12 }}
{{- end }}
