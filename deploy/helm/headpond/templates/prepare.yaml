{{- /*
Runs before Helm changes anything: refuses settings with which no pod could start and restarts that would cost the
majority, removes masters from the cluster before their pods go, replaces masters that cannot start, and stops all
masters for a restore.
Its pod needs the values' `env` and `volumes` only for a
restore, because they may name objects that the release has yet to create.
*/ -}}
{{- $masters := printf "%s-master" (include "headpond.name" .) -}}
{{- $name := printf "%s-prepare" (include "headpond.name" .) -}}
{{- $component := list . "prepare" -}}
{{- $restore := .Values.restore | default dict -}}
{{- $backup := .Values.backup | default dict -}}
{{- $events := printf "%spre-upgrade,pre-rollback" (ternary "" "pre-install," (empty $restore.id)) -}}
{{- $hook := dict "helm.sh/hook" $events "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-weight" "-1" -}}
{{- $pods := list -}}
{{- range $i := until 7 -}}
{{- $pods = append $pods (printf "%s-%d" $masters $i) -}}
{{- end -}}
{{- $claims := list -}}
{{- range $i := until 7 -}}
{{- $claims = append $claims (printf "data-%s-%d" $masters $i) -}}
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "prepare" dict (merge (dict) $hook (.Values.serviceAccountAnnotations | default dict))) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "prepare" dict $hook) | nindent 2 }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get, delete], resourceNames: [{{ $masters }}] }
  - { apiGroups: [apps], resources: [statefulsets/scale], verbs: [update], resourceNames: [{{ $masters }}] }
  - { apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }} }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, delete], resourceNames: {{ toJson $claims }} }
  - { apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $masters }}-bootstrap] }
  {{- if $restore.id }}
  - { apiGroups: [""], resources: [configmaps], verbs: [create] }
  - { apiGroups: [""], resources: [configmaps], verbs: [get, update], resourceNames: [{{ $masters }}-restore] }
  - { apiGroups: [""], resources: [configmaps], verbs: [get], resourceNames: [{{ $masters }}-declared] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "prepare" dict $hook) | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }} }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ include "headpond.jobSuffix" . }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "prepare" dict (merge (dict "helm.sh/hook-weight" "1" "helm.sh/hook-output-log-policy" "hook-failed") $hook)) | nindent 2 }}
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 3600
  template:
    metadata: {{- include "headpond.podMetadata" (list . "prepare" "master" "worker" "declared") | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      {{- include "headpond.podSpec" $component | nindent 6 }}
      {{- include "headpond.systemNodes" . | nindent 6 }}
      affinity:
        nodeAffinity: {{- include "headpond.systemNodeAffinity" . | nindent 10 }}
      containers:
        - name: prepare
          {{- include "headpond.image" $component | nindent 10 }}
          args:
            - kubernetes
            - prepare
            - {{ $masters }}
            - --replicas={{ .Values.masters.replicas }}
            - --check=master=/etc/headpond/headpond.yaml
            - --check=worker=/etc/headpond/worker.yaml
            - --check=declared=/etc/headpond/declared.yaml
            - --revision={{ include "headpond.masterRevision" . }}
            {{- if .Values.masters.allowDowntime }}
            - --allow-downtime
            {{- end }}
            {{- with .Values.masters.storage.className }}
            - {{ printf "--storage-class=%s" . | quote }}
            {{- end }}
            {{- with .Values.masters.imageTag }}
            - {{ printf "--held-at=%s" . | quote }}
            {{- end }}
            {{- if $restore.id }}
            - {{ printf "--restore=%s" $restore.id | quote }}
            - {{ printf "--from=%s" ($restore.from | default "latest") | quote }}
            {{- with $backup.uri }}
            - {{ printf "--backups=%s" . | quote }}
            {{- include "headpond.storeOptions" $backup.options | trim | nindent 12 }}
            {{- end }}
            {{- end }}
          {{- if $restore.id }}
          env: {{- include "headpond.env" . | nindent 12 }}
          envFrom: {{ toJson .Values.envFrom }}
          {{- else }}
          env: [{ name: HOME, value: /tmp }]
          {{- end }}
          resources: {{ include "headpond.jobResources" (list . "50m" "128Mi") }}
          {{- include "headpond.containerSecurity" . | nindent 10 }}
          volumeMounts:
            - { name: config, mountPath: /etc/headpond, readOnly: true }
            - { name: tls, mountPath: /run/headpond/tls, readOnly: true }
            - { name: home, mountPath: /tmp }
            {{- with and $restore.id .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          downwardAPI:
            items:
              {{- include "headpond.configItem" (list "master" "headpond.yaml") | nindent 14 }}
              {{- include "headpond.configItem" (list "worker" "worker.yaml") | nindent 14 }}
              {{- include "headpond.configItem" (list "declared" "declared.yaml") | nindent 14 }}
        # cert-manager has not issued it yet if this hook runs before the first installation.
        - name: tls
          secret: { secretName: {{ include "headpond.tlsSecret" (list . "master") }}, defaultMode: 0440, optional: true }
        - name: home
          emptyDir: {}
        {{- with and $restore.id .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
