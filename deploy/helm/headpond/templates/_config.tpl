{{/* The headpond.yaml of masters and of workers. `config` in the values overrides both. */}}

{{/* A size for Headpond, which spells Kubernetes' 500Gi as 500GiB. */}}
{{- define "headpond.size" -}}
{{ regexReplaceAll "i$" . "iB" | quote }}
{{- end -}}

{{/* The name of the Secret with a site's invitation, if any. */}}
{{- define "headpond.invitationSecret" -}}
{{- if (.Values.site).invitation -}}
{{ include "headpond.name" . }}-invitation
{{- else -}}
{{ (.Values.site).existingSecret | default "" }}
{{- end -}}
{{- end -}}

{{/* "true" with the ZooKeeper journal, which `config` can select too. */}}
{{- define "headpond.usesZooKeeper" -}}
{{- if eq (((.Values.config).journal).type | default (.Values.journal).type | default "raft") "zookeeper" }}true{{ end -}}
{{- end -}}

{{/* Refuses values with which the journal could not start. */}}
{{- define "headpond.checkJournal" -}}
{{- $journal := (include "headpond.allMasterSettings" . | fromYaml).journal -}}
{{- $values := (.Values.journal).zookeeper | default dict -}}
{{- if eq $journal.type "zookeeper" -}}
{{- if not $journal.zookeeper.servers -}}
{{- fail "set journal.zookeeper.servers to the HOST:PORT of each server of your ZooKeeper ensemble" -}}
{{- else if not $journal.zookeeper.store -}}
{{- fail "set journal.zookeeper.store to a bucket, or journal.zookeeper.existingClaim to a ReadWriteMany claim" -}}
{{- else if and (hasPrefix "file:" $journal.zookeeper.store) (not .Values.volumes) (not (and $values.existingClaim (hasPrefix "file:///mnt/journal/" (printf "%s/" $journal.zookeeper.store)))) -}}
{{- fail "a file:// store must be on a shared volume: set journal.zookeeper.existingClaim, and use file:///mnt/journal or a directory in it" -}}
{{- end -}}
{{- else if ne $journal.type "raft" -}}
{{- fail "the chart runs the journals raft and zookeeper: for a single master, set masters.replicas to 1" -}}
{{- else if or $values.servers $values.store $values.existingClaim -}}
{{- fail "journal.zookeeper has no effect without journal.type: zookeeper" -}}
{{- else if eq (mod (int .Values.masters.replicas) 2) 0 -}}
{{- fail "with the Raft journal, masters.replicas must be 1, 3, 5 or 7" -}}
{{- end -}}
{{- end -}}

{{- define "headpond.commonConfig" -}}
cluster:
  name: {{ include "headpond.name" . }}
worker:
  masters: {{ include "headpond.masters" . | splitList "," | toJson }}
hub:
  endpoint: {{ .Values.hub.endpoint | default "off" | quote }}
  {{- if .Values.hub.tokenSecret }}
  tokenFile: /run/headpond/hub/token
  {{- end }}
tls:
  mode: require
  ca: /run/headpond/tls/ca.crt
  certificate: /run/headpond/tls/tls.crt
  key: /run/headpond/tls/tls.key
  serverName: {{ include "headpond.serverName" . }}
{{- end -}}

{{- define "headpond.masterSettings" -}}
{{- $name := include "headpond.name" . -}}
master:
  dir: /var/lib/headpond/master
  rpc: "[::]:7070"
  http: "[::]:7071"
  secretsFile: /run/headpond/keys/secrets.key
journal:
  {{- if include "headpond.usesZooKeeper" . }}
  {{- $values := (.Values.journal).zookeeper | default dict }}
  type: zookeeper
  zookeeper:
    servers: {{ $values.servers | default list | toJson }}
    root: {{ $values.root | default (printf "/headpond/%s/%s" .Release.Namespace $name) | quote }}
    sessionTimeout: {{ $values.sessionTimeout | default "2s" | quote }}
    store: {{ $values.store | default (ternary "" "file:///mnt/journal" (empty $values.existingClaim)) | quote }}
    {{- with $values.storeOptions }}
    storeOptions:
      {{- range $key, $value := . }}
      {{ $key }}: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
      {{- end }}
    {{- end }}
  {{- /* Masters still take their addresses from `members`, and say on that port why they wait. */}}
  {{- else }}
  type: raft
  {{- end }}
  raft:
    listen: "[::]:7072"
    # A pod shares its node's CPUs, and pauses longer than the default timeout allows.
    electionTimeout: 1s
    heartbeat: 100ms
    members:
      {{- range $i := until (int .Values.masters.replicas) }}
      {{ $name }}-master-{{ $i }}: {{ $name }}-master-{{ $i }}.{{ $.Release.Namespace }}.svc:7072
      {{- end }}
access:
  initialTokenFile: /run/headpond/keys/token
  serviceAccounts: "on"
  {{- with .Values.quotas }}
  quotas:
    {{- range $team, $limit := . }}
    {{ quote $team }}: {{ include "headpond.size" (toString $limit) }}
    {{- end }}
  {{- end }}
  {{- with .Values.grants }}
  grants:
    {{- range . }}
    {{- if .serviceAccount }}
    - to: pod:system:serviceaccount:{{ .namespace }}:{{ .serviceAccount }}
    {{- else if .namespace }}
    - to: group:pod:system:serviceaccounts:{{ .namespace }}
    {{- else }}
    - to: {{ .to | quote }}
    {{- end }}
      right: {{ .right }}
      path: {{ .path | quote }}
    {{- end }}
  {{- end }}
{{- with (.Values.sites).address }}
sites:
  address: {{ quote . }}
{{- end }}
{{- if include "headpond.invitationSecret" . }}
site:
  invitationFile: /run/headpond/site/invitation
{{- end }}
{{- end -}}

{{- define "headpond.workerSettings" -}}
worker:
  place: {{ with .Values.location }}{{ .cloud }}/{{ .region }}/{{ .zone }}/unknown{{ end }}
  data: "[::]:7080"
  http: "[::]:7081"
  files: ready
  reserve: {{ include "headpond.size" .Values.cache.reserve }}
  dirs:
    {{- range include "headpond.cacheDirectories" . | fromJsonArray }}
    - path: {{ . | quote }}
      {{- with $.Values.cache.capacity }}
      capacity: {{ include "headpond.size" . }}
      {{- end }}
    {{- end }}
gateways:
  hf: "[::]:7083"
  files: "[::]:7084"
{{- end -}}

{{- define "headpond.allMasterSettings" -}}
{{ mergeOverwrite (include "headpond.commonConfig" . | fromYaml) (include "headpond.masterSettings" . | fromYaml) (.Values.config | default dict | deepCopy) | toYaml }}
{{- end -}}

{{/* What `config` has turned off, in words. Empty by default. YAML reads a bare `off` as false. */}}
{{- define "headpond.turnedOff" -}}
{{- $all := include "headpond.allMasterSettings" . | fromYaml -}}
{{- $off := list -}}
{{- if ne (toString ($all.tls).mode) "require" -}}
{{- $off = append $off "does not require TLS" -}}
{{- end -}}
{{- if not ($all.access).initialTokenFile -}}
{{- $off = append $off "does not turn access control on" -}}
{{- end -}}
{{- if eq (toString ($all.cluster).open) "true" -}}
{{- $off = append $off "is open to every caller while access control is off" -}}
{{- end -}}
{{- join ", and " $off -}}
{{- end -}}

{{- define "headpond.checkOpen" -}}
{{- $all := include "headpond.allMasterSettings" . | fromYaml -}}
{{- if and (has (toString ($all.tls).mode) (list "off" "false")) (ne (toString ($all.cluster).open) "true") -}}
{{- fail "config.tls.mode is off, so the nodes could not authenticate each other: remove it, or set config.cluster.open to true on a trusted network" -}}
{{- end -}}
{{- end -}}

{{/* Takes settings as YAML, and leaves out those of the declared file, so that changing them restarts no pod. */}}
{{- define "headpond.withoutDeclared" -}}
{{- $config := fromYaml . -}}
{{- $access := omit ($config.access | default dict) "grants" "quotas" -}}
{{ merge (omit $config "access") (ternary (dict) (dict "access" $access) (empty $access)) | toYaml }}
{{- end -}}

{{- define "headpond.masterConfig" -}}
{{ include "headpond.allMasterSettings" . | include "headpond.withoutDeclared" }}
{{- end -}}

{{- define "headpond.workerConfig" -}}
{{- $own := .Values.config | default dict | deepCopy -}}
{{- /* Without the chart's part of that section, a worker would refuse it as incomplete. */ -}}
{{- if include "headpond.usesZooKeeper" . }}{{ $own = omit $own "journal" }}{{ end -}}
{{ mergeOverwrite (include "headpond.commonConfig" . | fromYaml) (include "headpond.workerSettings" . | fromYaml) $own | toYaml | include "headpond.withoutDeclared" }}
{{- end -}}

{{/* The file that the leader reloads (declared.file). */}}
{{- define "headpond.declaredConfig" -}}
{{- $access := (include "headpond.allMasterSettings" . | fromYaml).access | default dict -}}
{{ dict "mounts" .Values.mounts "grants" $access.grants "quotas" $access.quotas "budgets" .Values.budgets | toYaml }}
{{- end -}}
