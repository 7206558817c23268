{{/* The CSI driver, an item of the `containers` of a worker's pod. */}}
{{- define "headpond.csiContainer" -}}
{{- $kubelet := clean .Values.csi.kubeletDir -}}
- name: csi
  {{- include "headpond.image" (list . "worker") | nindent 2 }}
  args:
    - kubernetes
    - csi
    - --json
    - {{ printf "--kubelet-dir=%s" $kubelet | quote }}
    - --node=$(HEADPOND_WORKER_NODE)
    - --http=[::]:{{ .Values.csi.port }}
    {{- if and .Values.controller.enabled .Values.controller.followAliases }}
    - --follow-aliases
    {{- end }}
    {{- with .Values.csi.mirrorPort }}
    - --mirror=[::]:{{ . }}
    {{- end }}
    {{- if (.Values.csi.compileCaches).enabled }}
    - {{ printf "--compile-caches=%s" (.Values.csi.compileCaches.size | default "8Gi") | quote }}
    {{- end }}
    {{- if (.Values.csi.lazy).enabled }}
    - {{ printf "--keeper-dir=%s" (include "headpond.keeperDirectory" .) | quote }}
    {{- end }}
  env: {{- include "headpond.csiEnv" . | include "headpond.uniqueEnv" | nindent 4 }}
  envFrom: {{ toJson .Values.envFrom }}
  ports:
    - { name: csi-http, containerPort: {{ .Values.csi.port }} }
    {{- if and .Values.csi.mirrorPort (not (include "headpond.usesHostNetwork" .)) }}
    # Pods reach their mirror at the node's address.
    - { name: csi-mirror, containerPort: {{ .Values.csi.mirrorPort }}, hostPort: {{ .Values.csi.mirrorPort }} }
    {{- end }}
  # Succeeds once the kubelet has registered the driver.
  startupProbe:
    httpGet: { path: /healthz, port: csi-http }
    periodSeconds: 1
    timeoutSeconds: 5
    failureThreshold: 300
  livenessProbe:
    httpGet: { path: /healthz, port: csi-http }
    timeoutSeconds: 5
    failureThreshold: 6
  resources: {{ toJson .Values.csi.resources }}
  # Mounts propagate to the node only from a privileged container.
  securityContext:
    privileged: true
    runAsNonRoot: false
    runAsUser: 0
    readOnlyRootFilesystem: true
  volumeMounts:
    - { name: kubelet-pods, mountPath: "{{ $kubelet }}/pods", mountPropagation: Bidirectional }
    - { name: kubelet-plugin, mountPath: "{{ $kubelet }}/plugins/csi.headpond.dev" }
    - { name: kubelet-registry, mountPath: "{{ $kubelet }}/plugins_registry" }
    {{- if (.Values.csi.lazy).enabled }}
    - { name: keeper, mountPath: {{ include "headpond.keeperDirectory" . | quote }}, mountPropagation: Bidirectional }
    {{- end }}
    {{- include "headpond.cacheMounts" . | trim | nindent 4 }}
    {{- include "headpond.volumeMounts" . | nindent 4 }}
{{- end -}}

{{/* Its `volumes` items. With a wrong csi.kubeletDir, the pod does not start. */}}
{{- define "headpond.csiVolumes" -}}
{{- $kubelet := clean .Values.csi.kubeletDir -}}
- name: kubelet-pods
  hostPath: { path: "{{ $kubelet }}/pods", type: Directory }
- name: kubelet-plugin
  hostPath: { path: "{{ $kubelet }}/plugins/csi.headpond.dev", type: DirectoryOrCreate }
- name: kubelet-registry
  hostPath: { path: "{{ $kubelet }}/plugins_registry", type: Directory }
{{- if (.Values.csi.lazy).enabled }}
{{ include "headpond.keeperVolume" . }}
{{- end }}
{{- end -}}

{{/* The node's directory with the FUSE mounts of lazy volumes, which the driver and the keeper share. */}}
{{- define "headpond.keeperDirectory" -}}
{{ clean .Values.csi.kubeletDir }}/plugins/keeper.headpond.dev
{{- end -}}

{{- define "headpond.keeperVolume" -}}
- name: keeper
  hostPath: { path: {{ include "headpond.keeperDirectory" . | quote }}, type: DirectoryOrCreate }
{{- end -}}

{{/* The worker can write to the shared home directory, so the driver must not run code from there. */}}
{{- define "headpond.csiEnv" -}}
{{ include "headpond.workerEnv" . }}
- { name: NODE_DISABLE_COMPILE_CACHE, value: "1" }
- { name: XDG_CACHE_HOME, value: /nonexistent }
- { name: HEADPOND_GROUP_LABELS, value: {{ join "," .Values.controller.groupLabels | quote }} }
{{- end -}}
