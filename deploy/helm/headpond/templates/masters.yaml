{{- $name := printf "%s-master" (include "headpond.name" .) -}}
{{- $component := list . "master" -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "headpond.selector" $component | fromYaml)) -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "master" dict .Values.serviceAccountAnnotations) | nindent 2 }}
---
# For inspection, and for pods of releases before 0.7.0 during an upgrade. Pods have their settings in an annotation.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
data:
  headpond.yaml: |
    {{- include "headpond.masterConfig" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}s
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  clusterIP: None
  selector: {{- include "headpond.selector" $component | nindent 4 }}
  ports:
    - { name: rpc, port: 7070 }
    - { name: http, port: 7071 }
{{- range $i := until (int .Values.masters.replicas) }}
---
# A Service for each master keeps its address when the pod is replaced, so no client waits for a DNS cache to expire.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-{{ $i }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  # Masters must reach each other before any of them is ready.
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ $name }}-{{ $i }}
  ports:
    - { name: rpc, port: 7070 }
    - { name: http, port: 7071 }
    - { name: journal, port: 7072 }
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "headpond.selector" $component | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  serviceName: {{ $name }}s
  replicas: {{ .Values.masters.replicas }}
  # Bootstrap needs all initial members at once.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.masters.minReadySeconds }}
  selector:
    matchLabels: {{- include "headpond.selector" $component | nindent 6 }}
  template:
    metadata: {{- include "headpond.podMetadata" (list . "master" "master") | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "headpond.podSpec" $component | nindent 6 }}
      {{- include "headpond.systemNodes" . | nindent 6 }}
      {{- with .Values.masters.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- if .Values.masters.affinity }}
      affinity: {{ toJson .Values.masters.affinity }}
      {{- else }}
      affinity:
        nodeAffinity: {{- include "headpond.systemNodeAffinity" . | nindent 10 }}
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
          {{- include "headpond.image" $component | nindent 10 }}
          args:
            - master
            - --json
            - --auto-join
            - {{ include "headpond.masters" . | quote }}
            {{- /* An earlier release, which masters.imageTag selects during an upgrade, lacks the option. */}}
            {{- if not .Values.masters.imageTag }}
            - --restore-request=/run/headpond/restore/request.json
            {{- end }}
          env:
            - name: HEADPOND_MASTER_ID
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- include "headpond.tracingEnv" . | nindent 12 }}
            {{- include "headpond.env" . | nindent 12 }}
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
          {{- include "headpond.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/headpond }
            - { name: keys, mountPath: /run/headpond/keys, readOnly: true }
            - { name: restore, mountPath: /run/headpond/restore, readOnly: true }
            {{- if include "headpond.invitationSecret" . }}
            - { name: site, mountPath: /run/headpond/site, readOnly: true }
            {{- end }}
            {{- include "headpond.volumeMounts" . | nindent 12 }}
      volumes:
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
        {{- include "headpond.volumes" $component | nindent 8 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.masters.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.masters.storage.size | quote }} } }
