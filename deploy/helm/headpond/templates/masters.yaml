{{- $name := printf "%s-master" (include "headpond.name" .) -}}
{{- $component := list . "master" -}}
{{- include "headpond.checkJournal" . -}}
{{- include "headpond.checkOpen" . -}}
{{- include "headpond.preflight" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "master" dict .Values.serviceAccountAnnotations) | nindent 2 }}
---
# For the bootstrap record, which Helm does not own, so that it outlives the release as the masters' claims do.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
rules:
  - { apiGroups: [""], resources: [configmaps], verbs: [create] }
  - { apiGroups: [""], resources: [configmaps], verbs: [get, update], resourceNames: [{{ $name }}-bootstrap] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }
---
# Running masters reload these files.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-declared
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
data:
  declared.yaml: |
    {{- include "headpond.declaredConfig" . | nindent 4 }}
  bootstrap-id: {{ (.Values.bootstrap).id | default "" | quote }}
  # GitOps tools do not compare hooks. This makes a new id start its own sync, instead of waiting for the next change.
  restore-id: {{ (.Values.restore).id | default "" | quote }}
---
# For inspection. Pods have their settings in an annotation.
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
  {{- $pod := include "headpond.masterPod" . | fromYaml }}
  {{- $_ := set $pod.metadata.annotations "headpond.dev/revision" (include "headpond.masterRevision" .) }}
  template: {{- toYaml $pod | nindent 4 }}
  {{- if not (include "headpond.usesZooKeeper" .) }}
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
  {{- end }}
