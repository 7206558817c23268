{{/* The `env` items of containers in a worker's pod. */}}
{{- define "headpond.workerEnv" -}}
- name: HEADPOND_WORKER_NODE
  valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
- name: HEADPOND_WORKER_ADVERTISE
  valueFrom: { fieldRef: { fieldPath: status.hostIP } }
{{ include "headpond.env" . }}
{{- end -}}

{{/* The `volumeMounts` items for the cache directories. */}}
{{- define "headpond.cacheMounts" -}}
{{- range $i, $path := include "headpond.cacheDirectories" . | fromJsonArray }}
- { name: cache-{{ $i }}, mountPath: {{ $path | quote }} }
{{- end }}
{{- end -}}
