{{/* Empty if workers are on the pod network. Values of earlier releases lack the key. */}}
{{- define "headpond.usesHostNetwork" -}}
{{- if ne (toString .Values.workers.hostNetwork) "false" }}true{{ end -}}
{{- end -}}

{{/* The `env` items of containers in a worker's pod. */}}
{{- define "headpond.workerEnv" -}}
- name: HEADPOND_WORKER_NODE
  valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
- name: HEADPOND_WORKER_ADVERTISE
  valueFrom: { fieldRef: { fieldPath: {{ include "headpond.usesHostNetwork" . | empty | ternary "status.podIP" "status.hostIP" }} } }
{{- include "headpond.tracingEnv" . }}
{{ include "headpond.env" . }}
{{- end -}}

{{/* The `volumeMounts` items for the cache directories. */}}
{{- define "headpond.cacheMounts" -}}
{{- range $i, $path := include "headpond.cacheDirectories" . | fromJsonArray }}
- { name: cache-{{ $i }}, mountPath: {{ $path | quote }} }
{{- end }}
{{- end -}}

{{/* Places a pod on the workers' nodes, with their priority. */}}
{{- define "headpond.workerNodes" -}}
priorityClassName: {{ .Values.workers.priorityClassName | default (printf "%s-worker" (include "headpond.globalName" .)) | quote }}
tolerations: {{ toJson .Values.workers.tolerations }}
{{- if .Values.workers.nodeSelector }}
nodeSelector: {{ toJson .Values.workers.nodeSelector }}
{{- end }}
{{- if .Values.workers.affinity }}
affinity: {{ toJson .Values.workers.affinity }}
{{- else if not .Values.workers.nodeSelector }}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        {{- range include "headpond.gpuRequirements" (list . true) | fromJsonArray }}
        - matchExpressions: [{{ toJson . }}]
        {{- end }}
{{- end }}
{{- end -}}
