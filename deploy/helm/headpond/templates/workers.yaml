{{- $name := printf "%s-worker" (include "headpond.name" .) -}}
{{- $globalName := printf "%s-worker" (include "headpond.globalName" .) -}}
{{- $component := list . "worker" -}}
{{- $directories := include "headpond.cacheDirectories" . | fromJsonArray -}}
{{- $ids := include "headpond.podSecurity" $component | fromJson -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "worker" dict .Values.serviceAccountAnnotations) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $globalName }}
  {{- include "headpond.metadata" $component | nindent 2 }}
rules:
  # A worker takes its location and labels from its Node.
  - { apiGroups: [""], resources: [nodes], verbs: [list, watch] }
  {{- if .Values.csi.enabled }}
  # The CSI driver reports a volume's progress on its pod.
  - { apiGroups: [""], resources: [events], verbs: [create, patch] }
  {{- if or .Values.controller.groupLabels (and .Values.controller.enabled .Values.controller.followAliases) }}
  # It takes a pod's group from its labels, and its commit from its annotations.
  - { apiGroups: [""], resources: [pods], verbs: [get] }
  {{- end }}
  {{- if and .Values.controller.enabled .Values.controller.followAliases }}
  # It looks for the label headpond.dev/follow on a pod's owners.
  - { apiGroups: [apps], resources: [replicasets, deployments, statefulsets], verbs: [get] }
  {{- end }}
  {{- if (.Values.csi.compileCaches).enabled }}
  # The key of a compile cache depends on the pod's containers, and on its model volumes, which can be claims.
  - { apiGroups: [""], resources: [pods, persistentvolumeclaims, persistentvolumes], verbs: [get] }
  {{- end }}
  {{- end }}
  {{- if .Values.openShift }}
  - { apiGroups: [security.openshift.io], resources: [securitycontextconstraints], resourceNames: [privileged], verbs: [use] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $globalName }}
  {{- include "headpond.metadata" $component | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $globalName }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }
{{- if not .Values.workers.priorityClassName }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ $globalName }}
  {{- include "headpond.metadata" $component | nindent 2 }}
description: Headpond workers, which the other pods of a GPU node depend on.
value: 1000000000
{{- end }}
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
    {{- include "headpond.workerConfig" . | nindent 4 }}
---
# The gateways of the worker on the client's own node.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "headpond.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  internalTrafficPolicy: Local
  # A node has no other worker, and one that is not ready may still serve its cache.
  publishNotReadyAddresses: true
  selector: {{- include "headpond.selector" $component | nindent 4 }}
  ports:
    - { name: hf, port: 7083 }
    - { name: files, port: 7084 }
    {{- with dig "gateways" "s3" "" (.Values.config | default dict) }}
    - { name: s3, port: {{ splitList ":" . | last }} }
    {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "headpond.selector" $component | nindent 6 }}
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: { maxUnavailable: {{ toJson .Values.workers.maxUnavailable }} }
  template:
    metadata: {{- include "headpond.podMetadata" (list . "worker" "worker") | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "headpond.podSpec" $component | nindent 6 }}
      {{- include "headpond.workerNodes" . | nindent 6 }}
      {{- if include "headpond.usesHostNetwork" . }}
      # Peers connect to the node's address, without the overlay network.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      initContainers:
        # The kubelet creates the cache directories for root. The directory itself comes last, so an interrupted run repeats.
        - name: own-cache
          {{- include "headpond.image" $component | nindent 10 }}
          command:
            - sh
            - -ec
            - for d; do [ "$(stat -c %u "$d")" = {{ int64 $ids.runAsUser }} ] || find "$d" -xdev -depth -exec chown -h {{ int64 $ids.runAsUser }}:{{ int64 $ids.runAsGroup }} {} +; done
            - own-cache
          args: {{ toJson $directories }}
          resources: { requests: { cpu: 10m, memory: 16Mi } }
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL], add: [CHOWN, DAC_OVERRIDE] }
          volumeMounts: {{- include "headpond.cacheMounts" . | trim | nindent 12 }}
      containers:
        - name: worker
          {{- include "headpond.image" $component | nindent 10 }}
          args: [worker, --json]
          env: {{- include "headpond.workerEnv" . | include "headpond.uniqueEnv" | nindent 12 }}
          envFrom: {{ toJson .Values.envFrom }}
          ports:
            - { name: data, containerPort: 7080 }
            - { name: http, containerPort: 7081 }
            - { name: hf, containerPort: 7083 }
            - { name: files, containerPort: 7084 }
          # Recovering a large cache delays the first response.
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
          resources: {{ toJson .Values.workers.resources }}
          {{- include "headpond.containerSecurity" . | nindent 10 }}
          volumeMounts:
            {{- include "headpond.cacheMounts" . | trim | nindent 12 }}
            {{- include "headpond.volumeMounts" . | nindent 12 }}
        {{- if .Values.csi.enabled }}
        {{- include "headpond.csiContainer" . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if .Values.csi.enabled }}
        {{- include "headpond.csiVolumes" . | nindent 8 }}
        {{- end }}
        {{- range $i, $path := $directories }}
        - name: cache-{{ $i }}
          hostPath: { path: {{ $path | quote }}, type: DirectoryOrCreate }
        {{- end }}
        {{- include "headpond.volumes" $component | nindent 8 }}
