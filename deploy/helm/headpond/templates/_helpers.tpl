{{/*
The prefix of all names. Short enough for the suffixes of a StatefulSet and a CronJob. Unlike a release's name, a
Service's cannot contain a dot or start with a digit.
*/}}
{{- define "headpond.name" -}}
{{- $name := .Release.Name | replace "." "-" -}}
{{- if .Values.fullnameOverride -}}
{{- $name = .Values.fullnameOverride -}}
{{- else if regexMatch "^[0-9]" $name -}}
{{- $name = printf "headpond-%s" $name -}}
{{- else if not (contains "headpond" $name) -}}
{{- $name = printf "%s-headpond" $name -}}
{{- end -}}
{{- $name | trunc 40 | trimAll "-" -}}
{{- end -}}

{{/* The prefix of cluster-scoped objects, which must not collide between namespaces. */}}
{{- define "headpond.globalName" -}}
{{- $name := include "headpond.name" . -}}
{{- ternary $name (printf "%s-%s" $name .Release.Namespace) (eq $name .Release.Namespace) -}}
{{- end -}}

{{/* Takes (list $ COMPONENT). */}}
{{- define "headpond.selector" -}}
app.kubernetes.io/name: headpond
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end -}}

{{/* Takes (list $ COMPONENT). */}}
{{- define "headpond.labels" -}}
{{ include "headpond.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end -}}

{{/*
The labels and annotations of any object. Takes (list $ COMPONENT), optionally followed by the object's own labels and
its own annotations.
*/}}
{{- define "headpond.metadata" -}}
{{- $ := first . -}}
{{- $own := concat (slice . 2) (list dict dict) -}}
{{- $labels := include "headpond.labels" (slice . 0 2) | fromYaml -}}
labels: {{- mergeOverwrite (dict) ($.Values.commonLabels | default dict) (index $own 0 | default dict) $labels | toYaml | nindent 2 }}
{{- with mergeOverwrite (dict) ($.Values.commonAnnotations | default dict) (index $own 1 | default dict) }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The values of one kind of pod, as JSON. Takes (list $ COMPONENT). */}}
{{- define "headpond.podValues" -}}
{{- $values := (first .).Values -}}
{{- $own := dict "master" $values.masters "worker" $values.workers "controller" $values.controller "keeper" $values.csi.lazy -}}
{{- ternary (get $own (last .)) $values.jobs (hasKey $own (last .)) | default dict | toJson -}}
{{- end -}}

{{/* The name that all certificates share. It is also the mirror's host name. */}}
{{- define "headpond.serverName" -}}
{{ include "headpond.name" . }}.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* The comma-separated names of a certificate. Takes (list $ ROLE). */}}
{{- define "headpond.certificateNames" -}}
{{- $ := first . -}}
{{- $server := include "headpond.serverName" $ -}}
{{ include "headpond.name" $ }}-{{ last . }},{{ $server }},{{ $server }}.{{ $.Values.clusterDomain }},localhost
{{- end -}}

{{/* Takes (list $ ROLE). */}}
{{- define "headpond.tlsSecret" -}}
{{- $ := first . -}}
{{- get $.Values.tls.existingSecrets (last .) | default (printf "%s-%s-tls" (include "headpond.name" $) (last .)) -}}
{{- end -}}

{{/* The masters' RPC addresses, separated by commas. */}}
{{- define "headpond.masters" -}}
{{- range $i := until (int .Values.masters.replicas) -}}
{{ if $i }},{{ end }}{{ include "headpond.name" $ }}-master-{{ $i }}.{{ $.Release.Namespace }}.svc:7070
{{- end -}}
{{- end -}}

{{/* The cache directories as a JSON list. Each has the same path on the node and in the pod. */}}
{{- define "headpond.cacheDirectories" -}}
{{- $directories := list -}}
{{- $disks := .Values.cache.hostPath -}}
{{- range ternary $disks (list $disks) (kindIs "slice" $disks) -}}
{{- $directories = append $directories (clean (printf "%s/%s" . (include "headpond.name" $))) -}}
{{- end -}}
{{- toJson (uniq $directories) -}}
{{- end -}}

{{/* A container's image. Takes (list $ COMPONENT). */}}
{{- define "headpond.image" -}}
{{- $ := first . -}}
{{- $image := deepCopy $.Values.image -}}
{{- if has (last .) (list "master" "controller") -}}
{{- $image = merge (dict "tag" $.Values.masters.imageTag) $image -}}
{{- else if has (last .) (list "worker" "keeper") -}}
{{- $image = merge (deepCopy ($.Values.workers.image | default dict)) $image -}}
{{- end -}}
{{- $tag := $image.tag | default $.Chart.AppVersion -}}
image: "{{ required "set image.repository to where you pushed the image built from deploy/Containerfile" $image.repository }}{{ ternary "@" ":" (hasPrefix "sha256:" $tag) }}{{ $tag }}"
imagePullPolicy: {{ $image.pullPolicy }}
{{- end -}}

{{/*
A pod's `securityContext`, as JSON. Takes (list $ COMPONENT). OpenShift chooses the ids of ordinary pods itself, and its
SELinux policy lets only the type spc_t use a node's directories.
*/}}
{{- define "headpond.podSecurity" -}}
{{- $ := first . -}}
{{- $context := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") -}}
{{- $isOnNode := has (last .) (list "worker" "keeper") -}}
{{- if or $isOnNode (not $.Values.openShift) -}}
{{- $context = merge $context (dict "runAsUser" 1000 "runAsGroup" 1000 "fsGroup" 1000) -}}
{{- end -}}
{{- if and $isOnNode $.Values.openShift -}}
{{- $_ := set $context "seLinuxOptions" (dict "type" "spc_t") -}}
{{- end -}}
{{- $own := (include "headpond.podValues" . | fromJson).podSecurityContext -}}
{{- mergeOverwrite $context (deepCopy ($.Values.podSecurityContext | default dict)) ($own | default dict) | toJson -}}
{{- end -}}

{{/*
The fields that all pods share. With "headpond.containerSecurity", they satisfy Pod Security `restricted`. Takes
(list $ COMPONENT).
*/}}
{{- define "headpond.podSpec" -}}
enableServiceLinks: false
{{- with (first .).Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . | quote }}
  {{- end }}
{{- end }}
securityContext: {{ include "headpond.podSecurity" . }}
{{- end -}}

{{- define "headpond.containerSecurity" -}}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
securityContext: {{ mergeOverwrite $context (deepCopy (.Values.securityContext | default dict)) | toJson }}
{{- end -}}

{{/*
The labels and annotations of any pod. Takes (list $ COMPONENT ROLE...). The settings of each ROLE become an annotation,
which "headpond.volumes" shows as a file. So a pod keeps the settings of its own revision, whatever an upgrade does.
*/}}
{{- define "headpond.podMetadata" -}}
{{- $ := first . -}}
{{- $component := slice . 0 2 -}}
{{- $own := include "headpond.podValues" $component | fromJson -}}
{{- $labels := mergeOverwrite (dict) ($.Values.podLabels | default dict) ($own.podLabels | default dict) -}}
{{- range $key, $_ := include "headpond.selector" $component | fromYaml -}}
{{- if hasKey $labels $key -}}
{{- fail (printf "remove %s from podLabels: the chart selects its pods by this label" $key) -}}
{{- end -}}
{{- end -}}
{{- $annotations := dict -}}
{{- if has (index . 1) (list "master" "worker" "controller") -}}
{{- $_ := set $annotations "kubectl.kubernetes.io/default-container" (index . 1) -}}
{{- end -}}
{{- range $role := slice . 2 -}}
{{- $_ := set $annotations (printf "headpond.dev/%s-config" $role) (include (printf "headpond.%sConfig" $role) $) -}}
{{- end -}}
labels: {{- mergeOverwrite (dict) ($.Values.commonLabels | default dict) (include "headpond.labels" $component | fromYaml) $labels | toYaml | nindent 2 }}
annotations: {{- mergeOverwrite $annotations ($.Values.podAnnotations | default dict) ($own.podAnnotations | default dict) | toYaml | nindent 2 }}
{{- end -}}

{{/* An item of a `downwardAPI` volume with a role's settings. Takes (list ROLE FILE). */}}
{{- define "headpond.configItem" -}}
- path: {{ last . }}
  fieldRef: { fieldPath: "metadata.annotations['headpond.dev/{{ first . }}-config']" }
{{- end -}}

{{/* The volumes with a role's settings and certificate. Takes (list $ ROLE). */}}
{{- define "headpond.volumes" -}}
{{- $ := first . -}}
- name: config
  downwardAPI:
    items: {{- include "headpond.configItem" (list (last .) "headpond.yaml") | nindent 6 }}
- name: tls
  secret: { secretName: {{ include "headpond.tlsSecret" . }}, defaultMode: 0440 }
- name: home
  emptyDir: {}
{{- with $.Values.hub.tokenSecret }}
- name: hub
  secret: { secretName: {{ . | quote }}, defaultMode: 0440 }
{{- end }}
{{- with $.Values.registrySecrets }}
- name: registry-secrets
  projected:
    defaultMode: 0440
    sources:
      {{- range . }}
      - secret: { name: {{ quote . }}, optional: true, items: [{ key: .dockerconfigjson, path: {{ quote . }} }] }
      {{- end }}
{{- end }}
{{- with $.Values.volumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* Mounts "headpond.volumes". Commands in the container then find the masters and authenticate by themselves. */}}
{{- define "headpond.volumeMounts" -}}
- { name: config, mountPath: /etc/headpond, readOnly: true }
- { name: tls, mountPath: /run/headpond/tls, readOnly: true }
- { name: home, mountPath: /tmp }
{{- if .Values.hub.tokenSecret }}
- { name: hub, mountPath: /run/headpond/hub, readOnly: true }
{{- end }}
{{- if .Values.registrySecrets }}
- { name: registry-secrets, mountPath: /run/headpond/registry, readOnly: true }
{{- end }}
{{- with .Values.volumeMounts }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* The `env` items that make a master or worker export traces. */}}
{{- define "headpond.tracingEnv" -}}
{{- with .Values.tracing }}
{{- if .endpoint }}
- { name: OTEL_EXPORTER_OTLP_ENDPOINT, value: {{ quote .endpoint }} }
- { name: OTEL_TRACES_SAMPLER, value: parentbased_traceidratio }
- { name: OTEL_TRACES_SAMPLER_ARG, value: {{ quote .sampleRatio }} }
- name: K8S_POD_NAME
  valueFrom: { fieldRef: { fieldPath: metadata.name } }
- name: K8S_NODE_NAME
  valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
- name: OTEL_RESOURCE_ATTRIBUTES
  value: k8s.namespace.name={{ $.Release.Namespace }},k8s.pod.name=$(K8S_POD_NAME),k8s.node.name=$(K8S_NODE_NAME)
{{- with .headersSecret }}
- name: OTEL_EXPORTER_OTLP_HEADERS
  valueFrom: { secretKeyRef: { name: {{ quote . }}, key: headers } }
{{- end }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
Takes `env` items as YAML, and leaves each name once, as server-side apply requires. The last value wins, but resource
attributes add up. A variable keeps its first position, unless it refers to others.
*/}}
{{- define "headpond.uniqueEnv" -}}
{{- $names := list -}}
{{- $items := dict -}}
{{- range $item := fromYamlArray . -}}
{{- $earlier := get $items $item.name | default dict -}}
{{- if and (eq $item.name "OTEL_RESOURCE_ATTRIBUTES") $earlier.value $item.value -}}
{{- $_ := set $item "value" (printf "%s,%s" $earlier.value $item.value) -}}
{{- end -}}
{{- if or (not $earlier) (contains "$(" (toString $item.value)) -}}
{{- $names = append (without $names $item.name) $item.name -}}
{{- end -}}
{{- $_ := set $items $item.name $item -}}
{{- end -}}
{{- $unique := list -}}
{{- range $names -}}
{{- $unique = append $unique (get $items .) -}}
{{- end -}}
{{- toYaml $unique -}}
{{- end -}}

{{/* Items of a container's `env`. */}}
{{- define "headpond.env" -}}
{{- prepend (.Values.env | default list) (dict "name" "HOME" "value" "/tmp") | toYaml | include "headpond.uniqueEnv" -}}
{{- end -}}

{{/* Ends the name of a hook's Job. A Job is immutable, so `kubectl apply` needs a new name for each change. */}}
{{- define "headpond.jobSuffix" -}}
{{- list .Chart.Version .Values | toJson | sha256sum | trunc 8 -}}
{{- end -}}

{{/* One node selector requirement for each of gpuNodeLabels, as a JSON list. Takes (list $ IS_GPU_NODE). */}}
{{- define "headpond.gpuRequirements" -}}
{{- $isGpuNode := last . -}}
{{- $all := list -}}
{{- range (first .).Values.gpuNodeLabels -}}
{{- $parts := splitList "=" . -}}
{{- if rest $parts -}}
{{- $all = append $all (dict "key" (first $parts) "operator" (ternary "In" "NotIn" $isGpuNode) "values" (rest $parts)) -}}
{{- else -}}
{{- $all = append $all (dict "key" . "operator" (ternary "Exists" "DoesNotExist" $isGpuNode)) -}}
{{- end -}}
{{- end -}}
{{- toJson $all -}}
{{- end -}}

{{/* The `nodeAffinity` of masters and jobs: where masters.affinity requires or else off GPU nodes, and preferably off spot nodes. */}}
{{- define "headpond.systemNodeAffinity" -}}
{{- if .Values.masters.affinity -}}
{{- with (.Values.masters.affinity.nodeAffinity).requiredDuringSchedulingIgnoredDuringExecution -}}
requiredDuringSchedulingIgnoredDuringExecution: {{ toJson . }}
{{ end -}}
{{- else if .Values.masters.avoidGpuNodes -}}
requiredDuringSchedulingIgnoredDuringExecution:
  nodeSelectorTerms:
    - matchExpressions: {{ include "headpond.gpuRequirements" (list . false) }}
{{ end -}}
preferredDuringSchedulingIgnoredDuringExecution:
  - weight: 100
    preference:
      matchExpressions:
        - { key: cloud.google.com/gke-spot, operator: NotIn, values: ["true"] }
        - { key: eks.amazonaws.com/capacityType, operator: NotIn, values: [SPOT] }
        - { key: karpenter.sh/capacity-type, operator: NotIn, values: [spot] }
        - { key: kubernetes.azure.com/scalesetpriority, operator: NotIn, values: [spot] }
{{- end -}}

{{/* Places a pod on the masters' nodes. Excludes `affinity`. */}}
{{- define "headpond.systemNodes" -}}
nodeSelector: {{ toJson .Values.masters.nodeSelector }}
tolerations: {{ toJson .Values.masters.tolerations }}
{{- end -}}

{{/* The `resources` of a job's container. Takes (list $ CPU MEMORY), the requests unless the values have others. */}}
{{- define "headpond.jobResources" -}}
{{- ((first .).Values.jobs).resources | default (dict "requests" (dict "cpu" (index . 1) "memory" (index . 2))) | toJson -}}
{{- end -}}

{{/* `args` items with the options of an under store. */}}
{{- define "headpond.storeOptions" -}}
{{- range $key, $value := . }}
- {{ printf "--option=%s=%s" $key (ternary $value (toJson $value) (kindIs "string" $value)) | quote }}
{{- end }}
{{- end -}}
