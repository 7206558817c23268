{{- /*
Tokens, keys and certificates are generated in the cluster, so the chart renders the same every time. A hook creates
them, and a CronJob renews the certificates. Helm does not own their Secrets, so they outlive a rollback or an uninstall.
*/ -}}
{{- $name := include "headpond.name" . -}}
{{- $component := list . "credentials" -}}
{{- if and .Values.tls.issuerRef .Values.tls.existingSecrets -}}
{{- fail "set either tls.issuerRef or tls.existingSecrets" -}}
{{- end -}}
{{- $hasOwnCa := not (or .Values.tls.issuerRef .Values.tls.existingSecrets) -}}
{{- $args := list "kubernetes" "credentials" $name "--lifetime" (printf "%dd" (int .Values.tls.lifetimeDays)) -}}
{{- $secrets := list (printf "%s-admin" $name) (printf "%s-keys" $name) (printf "%s-ca" $name) -}}
{{- range $role := list "master" "worker" -}}
{{- $names := include "headpond.certificateNames" (list $ $role) -}}
{{- $secret := include "headpond.tlsSecret" (list $ $role) -}}
{{- if $hasOwnCa -}}
{{- $args = concat $args (list "--certificate" (printf "%s=%s" $role $names)) -}}
{{- $secrets = append $secrets $secret -}}
{{- else if $.Values.tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ $role }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  secretName: {{ $secret }}
  issuerRef: {{ toJson $.Values.tls.issuerRef }}
  commonName: {{ $name }}-{{ $role }}
  dnsNames: {{ splitList "," $names | toJson }}
  {{- if eq $role "worker" }}
  subject: { organizationalUnits: [headpond-worker] }
  {{- end }}
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA, size: 256 }
  duration: {{ mul $.Values.tls.lifetimeDays 24 }}h
  {{- if gt (int $.Values.tls.lifetimeDays) 10 }}
  # Weekly, because the Secret gets a renewed CA only with a new certificate.
  renewBefore: {{ mul (sub $.Values.tls.lifetimeDays 7) 24 }}h
  {{- end }}
{{- end -}}
{{- end -}}

{{- /* Hooks run before the release's other objects exist, so the hook has its own account. */ -}}
{{- range $job := ternary (list "credentials" "renewal") (list "credentials") $hasOwnCa }}
{{- $isHook := eq $job "credentials" }}
{{- $hook := ternary (dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-weight" "-1") (dict) $isHook }}
{{- $metadata := merge (dict "name" (printf "%s-%s" $name $job) "namespace" $.Release.Namespace) (include "headpond.metadata" (list $ "credentials" dict $hook) | fromYaml) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- toYaml $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- toYaml $metadata | nindent 2 }}
rules:
  # Creation cannot be restricted by name.
  - { apiGroups: [""], resources: [secrets, configmaps], verbs: [create] }
  - { apiGroups: [""], resources: [secrets], verbs: [get, update], resourceNames: {{ toJson $secrets }} }
  - { apiGroups: [""], resources: [configmaps], verbs: [get, update], resourceNames: [{{ $name }}-ca] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $metadata.name }} }
subjects:
  - { kind: ServiceAccount, name: {{ $metadata.name }}, namespace: {{ $.Release.Namespace | quote }} }
---
apiVersion: batch/v1
{{- $spec := include "headpond.credentialsJob" (dict "root" $ "account" $metadata.name "args" $args) }}
{{- if $isHook }}
{{- $_ := set $metadata.annotations "helm.sh/hook-weight" "0" }}
{{- $_ := set $metadata "name" (printf "%s-%s" $metadata.name (include "headpond.jobSuffix" $)) }}
kind: Job
metadata: {{- toYaml $metadata | nindent 2 }}
spec: {{- $spec | nindent 2 }}
  ttlSecondsAfterFinished: 3600
{{- else }}
kind: CronJob
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  schedule: {{ $.Values.tls.renewalSchedule | quote }}
  concurrencyPolicy: Replace
  successfulJobsHistoryLimit: 1
  jobTemplate:
    spec: {{- $spec | nindent 6 }}
{{- end }}
{{- end }}

{{- define "headpond.credentialsJob" -}}
template:
  metadata: {{- include "headpond.podMetadata" (list .root "credentials") | nindent 4 }}
  spec:
    serviceAccountName: {{ .account }}
    restartPolicy: OnFailure
    {{- include "headpond.podSpec" (list .root "credentials") | nindent 4 }}
    {{- include "headpond.systemNodes" .root | nindent 4 }}
    affinity:
      nodeAffinity: {{- include "headpond.systemNodeAffinity" .root | nindent 8 }}
    containers:
      - name: credentials
        {{- include "headpond.image" (list .root "credentials") | nindent 8 }}
        args: {{ toJson .args }}
        resources: {{ include "headpond.jobResources" (list .root "50m" "128Mi") }}
        {{- include "headpond.containerSecurity" .root | nindent 8 }}
{{- end }}
