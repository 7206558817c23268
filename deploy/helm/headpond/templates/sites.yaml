{{- $name := printf "%s-sites" (include "headpond.name" .) -}}
{{- $component := list . "worker" -}}
{{- $service := (.Values.sites).service | default dict -}}
{{- with (.Values.site).invitation }}
{{- if $.Values.site.existingSecret }}
{{- fail "set either site.invitation or site.existingSecret" }}
{{- end }}
{{- if not (hasPrefix "hp_site" (trim .)) }}
{{- fail "site.invitation begins with hp_site: copy it from the output of `headpond sites invite`" }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "headpond.invitationSecret" $ }}
  namespace: {{ $.Release.Namespace | quote }}
  {{- include "headpond.metadata" (list $ "master") | nindent 2 }}
data:
  invitation: {{ trim . | b64enc | quote }}
{{- end }}
{{- if $service.enabled }}
{{- $type := $service.type | default "LoadBalancer" }}
{{- if and $service.sourceRanges (ne $type "LoadBalancer") (not .Values.sites.networkPolicy) }}
{{- fail "sites.service.sourceRanges needs the type LoadBalancer, or sites.networkPolicy" }}
{{- end }}
---
# The one address that sites connect to. Any ready worker relays their calls and serves their blocks.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" (list . "worker" dict ($service.annotations | default dict)) | nindent 2 }}
spec:
  type: {{ $type }}
  {{- if ne $type "ClusterIP" }}
  externalTrafficPolicy: {{ $service.externalTrafficPolicy | default "Local" }}
  {{- end }}
  {{- if eq $type "LoadBalancer" }}
  {{- with $service.loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- with $service.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector: {{- include "headpond.selector" $component | nindent 4 }}
  ports:
    - name: data
      port: {{ $service.port | default 7080 }}
      targetPort: data
      {{- if and $service.nodePort (ne $type "ClusterIP") }}
      nodePort: {{ $service.nodePort }}
      {{- end }}
{{- end }}
{{- if (.Values.sites).networkPolicy }}
{{- if include "headpond.usesHostNetwork" . }}
{{- fail "sites.networkPolicy has no effect on the host network: set workers.hostNetwork to false" }}
{{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- include "headpond.selector" $component | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: data }]
      {{- with $service.sourceRanges }}
      from:
        {{- range . }}
        - ipBlock: { cidr: {{ quote . }} }
        {{- end }}
      {{- end }}
    # A policy isolates the pods that it selects, so the cluster's own traffic needs a rule too.
    - from: [{ namespaceSelector: {} }]
{{- end }}
