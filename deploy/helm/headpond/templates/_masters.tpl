{{- define "headpond.masterEnv" -}}
- name: HEADPOND_MASTER_ID
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- { name: HEADPOND_DECLARED_FILE, value: /run/headpond/declared/declared.yaml }
- { name: HEADPOND_BOOTSTRAP_ID_FILE, value: /run/headpond/declared/bootstrap-id }
- { name: HEADPOND_BOOTSTRAP_RECORD, value: {{ include "headpond.name" . }}-master-bootstrap }
{{- include "headpond.tracingEnv" . }}
{{ include "headpond.env" . }}
{{- end -}}

{{/* Tells the hook in prepare.yaml which masters a release will restart. */}}
{{- define "headpond.masterRevision" -}}
{{- include "headpond.masterPod" . | fromYaml | toJson | sha256sum | trunc 16 -}}
{{- end -}}

{{/* The masters' pod template. */}}
{{- define "headpond.masterPod" -}}
{{- $name := printf "%s-master" (include "headpond.name" .) -}}
{{- $component := list . "master" -}}
{{- $isShared := include "headpond.usesZooKeeper" . -}}
{{- $zookeeper := ternary ((.Values.journal).zookeeper | default dict) (dict) (not (empty $isShared)) -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "headpond.selector" $component | fromYaml)) -}}
metadata: {{- include "headpond.podMetadata" (list . "master" "master") | nindent 2 }}
spec:
  serviceAccountName: {{ $name }}
  {{- include "headpond.podSpec" $component | nindent 2 }}
  {{- include "headpond.systemNodes" . | nindent 2 }}
  {{- with .Values.masters.priorityClassName }}
  priorityClassName: {{ . | quote }}
  {{- end }}
  {{- if .Values.masters.affinity }}
  affinity: {{ toJson .Values.masters.affinity }}
  {{- else }}
  affinity:
    nodeAffinity: {{- include "headpond.systemNodeAffinity" . | nindent 6 }}
    podAntiAffinity:
      {{- if eq .Values.masters.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - {{ toJson $term }}
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm: {{ toJson $term }}
      {{- end }}
  {{- end }}
  {{- $byZone := dict "topologyKey" "topology.kubernetes.io/zone" "maxSkew" 1 "whenUnsatisfiable" "ScheduleAnyway" "labelSelector" $term.labelSelector }}
  topologySpreadConstraints: {{ .Values.masters.topologySpreadConstraints | default (list $byZone) | toJson }}
  containers:
    - name: master
      {{- include "headpond.image" $component | nindent 6 }}
      args:
        - master
        - --json
        - --auto-join
        - {{ include "headpond.masters" . | quote }}
        - --restore-request=/run/headpond/restore/request.json
      env: {{- include "headpond.masterEnv" . | include "headpond.uniqueEnv" | nindent 8 }}
      envFrom: {{ toJson .Values.envFrom }}
      ports:
        - { name: rpc, containerPort: 7070 }
        - { name: http, containerPort: 7071 }
        - { name: journal, containerPort: 7072 }
      # Waiting for the other masters, or opening a large state, delays the first response.
      startupProbe:
        httpGet: { path: /healthz, port: http }
        periodSeconds: 1
        timeoutSeconds: 5
        failureThreshold: 1200
      livenessProbe:
        httpGet: { path: /healthz, port: http }
        timeoutSeconds: 5
        failureThreshold: 6
      readinessProbe:
        httpGet: { path: /readyz, port: http }
        periodSeconds: 2
        timeoutSeconds: 5
      resources: {{ toJson .Values.masters.resources }}
      {{- include "headpond.containerSecurity" . | nindent 6 }}
      volumeMounts:
        - { name: data, mountPath: /var/lib/headpond }
        - { name: keys, mountPath: /run/headpond/keys, readOnly: true }
        - { name: declared, mountPath: /run/headpond/declared, readOnly: true }
        - { name: restore, mountPath: /run/headpond/restore, readOnly: true }
        {{- if include "headpond.invitationSecret" . }}
        - { name: site, mountPath: /run/headpond/site, readOnly: true }
        {{- end }}
        {{- if $zookeeper.existingClaim }}
        - { name: journal, mountPath: /mnt/journal }
        {{- end }}
        {{- if $zookeeper.existingSecret }}
        - { name: journal-secret, mountPath: /run/headpond/journal, readOnly: true }
        {{- end }}
        {{- include "headpond.volumeMounts" . | nindent 8 }}
  volumes:
    {{- if $isShared }}
    # Only a copy of the store's state.
    - name: data
      emptyDir: {}
    {{- end }}
    {{- with $zookeeper.existingClaim }}
    - name: journal
      persistentVolumeClaim: { claimName: {{ quote . }} }
    {{- end }}
    {{- with $zookeeper.existingSecret }}
    - name: journal-secret
      secret: { secretName: {{ quote . }}, defaultMode: 0440 }
    {{- end }}
    - name: declared
      configMap: { name: {{ $name }}-declared }
    # Written by the hook in prepare.yaml, once a restore has been requested.
    - name: restore
      configMap: { name: {{ $name }}-restore, optional: true }
    - name: keys
      projected:
        defaultMode: 0440
        sources:
          - secret: { name: {{ include "headpond.name" . }}-keys }
          - secret: { name: {{ include "headpond.name" . }}-admin }
    {{- with include "headpond.invitationSecret" . }}
    # Optional, because masters must start after a used invitation has been deleted.
    - name: site
      secret: { secretName: {{ quote . }}, defaultMode: 0440, optional: true }
    {{- end }}
    {{- include "headpond.volumes" $component | nindent 4 }}
{{- end -}}
