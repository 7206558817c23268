{{- if (.Values.csi.lazy).enabled -}}
{{- if not .Values.csi.enabled -}}
{{- fail "csi.lazy.enabled needs the CSI driver: set csi.enabled to true" -}}
{{- end -}}
{{- $component := list . "keeper" -}}
{{- $cache := include "headpond.cacheDirectories" . | fromJsonArray | first -}}
# Holds the FUSE mounts of lazy volumes. It is not a container of the worker's pod, because the mounts must outlive that.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "headpond.name" . }}-keeper
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "headpond.selector" $component | nindent 6 }}
  # The new keeper takes the mounts over before the old one stops.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: { maxSurge: {{ toJson .Values.workers.maxUnavailable }}, maxUnavailable: 0 }
  template:
    metadata: {{- include "headpond.podMetadata" $component | nindent 6 }}
    spec:
      automountServiceAccountToken: false
      {{- if .Values.openShift }}
      # Admission checks the account's security context constraints.
      serviceAccountName: {{ include "headpond.name" . }}-worker
      {{- end }}
      {{- include "headpond.podSpec" $component | nindent 6 }}
      {{- include "headpond.workerNodes" . | nindent 6 }}
      # The kernel names callers by their ids in the PID namespace that made the mount. Without them, any signal to an
      # engine could fail its read.
      hostPID: true
      # A keeper without a successor waits for the worker before it exits.
      terminationGracePeriodSeconds: 300
      containers:
        - name: keeper
          {{- include "headpond.image" $component | nindent 10 }}
          args:
            - kubernetes
            - keeper
            - --json
            - {{ printf "--socket=%s/fuse.sock" $cache | quote }}
            - --http=[::]:7087
            {{- with .Values.csi.lazy.mountOptions }}
            - {{ printf "--option=%s" (join "," .) | quote }}
            {{- end }}
          env:
            - { name: NODE_DISABLE_COMPILE_CACHE, value: "1" }
            - { name: XDG_CACHE_HOME, value: /nonexistent }
          ports:
            - { name: keeper-http, containerPort: 7087 }
          # There is no liveness probe: killing a slow keeper while the worker restarts would end the mounts.
          readinessProbe:
            httpGet: { path: /readyz, port: keeper-http }
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ toJson .Values.csi.lazy.resources }}
          securityContext:
            privileged: true
            runAsNonRoot: false
            runAsUser: 0
            readOnlyRootFilesystem: true
          volumeMounts:
            - { name: keeper, mountPath: /run/headpond, mountPropagation: Bidirectional }
            - { name: cache, mountPath: {{ $cache | quote }}, readOnly: true }
      volumes:
        {{- include "headpond.keeperVolume" . | nindent 8 }}
        - name: cache
          hostPath: { path: {{ $cache | quote }}, type: DirectoryOrCreate }
{{- end }}
