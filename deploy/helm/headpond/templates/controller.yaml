{{- if .Values.controller.enabled -}}
{{- $name := printf "%s-controller" (include "headpond.name" .) -}}
{{- $globalName := printf "%s-controller" (include "headpond.globalName" .) -}}
{{- $component := list . "controller" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $globalName }}
  {{- include "headpond.metadata" $component | nindent 2 }}
rules:
  - { apiGroups: [headpond.dev], resources: [cachedmodels], verbs: [list, watch] }
  - { apiGroups: [headpond.dev], resources: [cachedmodels/status], verbs: [patch] }
  # For the models' labels and the startup taint.
  - { apiGroups: [""], resources: [nodes], verbs: [list, watch, patch] }
  - { apiGroups: [storage.k8s.io], resources: [csinodes], verbs: [get] }
  {{- if .Values.controller.followAliases }}
  {{- range concat (list "deployments.apps" "statefulsets.apps") (.Values.controller.workloadKinds | default list) | uniq }}
  {{- $parts := splitn "." 2 . }}
  - { apiGroups: [{{ $parts._1 | quote }}], resources: [{{ $parts._0 | quote }}], verbs: [list, watch, patch] }
  {{- end }}
  - { apiGroups: [apps], resources: [replicasets], verbs: [list, watch] }
  # To report pods to the masters, to give them their commits, and to delete one that keeps a StatefulSet from rolling back.
  - { apiGroups: [""], resources: [pods], verbs: [list, watch, patch, delete] }
  - { apiGroups: [""], resources: [events], verbs: [create, patch] }
  {{- end }}
  {{- if .Values.csi.enabled }}
  # To tell the masters which pods wait for a model volume, and which groups have two versions.
  - { apiGroups: [""], resources: [pods, events, persistentvolumes], verbs: [list, watch] }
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
{{- range $role, $verbs := dict "view" "get, list, watch" "edit" "create, update, patch, delete, deletecollection" }}
---
# Extends the built-in role of this name, and those that include it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "headpond.globalName" $ }}-cachedmodels-{{ $role }}
  {{- include "headpond.metadata" (list $ "controller" (dict (printf "rbac.authorization.k8s.io/aggregate-to-%s" $role) "true")) | nindent 2 }}
rules:
  - { apiGroups: [headpond.dev], resources: [cachedmodels], verbs: [{{ $verbs }}] }
{{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  {{- include "headpond.metadata" $component | nindent 2 }}
spec:
  # The masters do the loading, so one controller without leader election is enough.
  replicas: 1
  selector:
    matchLabels: {{- include "headpond.selector" $component | nindent 6 }}
  template:
    metadata: {{- include "headpond.podMetadata" (list . "controller" "master") | nindent 6 }}
    spec:
      serviceAccountName: {{ $name }}
      priorityClassName: {{ .Values.masters.priorityClassName | quote }}
      {{- include "headpond.podSpec" $component | nindent 6 }}
      nodeSelector: {{ toJson .Values.masters.nodeSelector }}
      # The ranks of groups wait for the controller, and by default a lost node keeps its pods for five minutes.
      # Kubernetes applies the first toleration that matches.
      tolerations:
        {{- range list "not-ready" "unreachable" }}
        - { key: node.kubernetes.io/{{ . }}, operator: Exists, effect: NoExecute, tolerationSeconds: 2 }
        {{- end }}
        {{- range .Values.masters.tolerations }}
        - {{ toJson . }}
        {{- end }}
      affinity:
        nodeAffinity: {{- include "headpond.systemNodeAffinity" . | nindent 10 }}
      containers:
        - name: controller
          {{- include "headpond.image" $component | nindent 10 }}
          args:
            - kubernetes
            - controller
            - --json
            - --http=[::]:7086
            - --startup-timeout={{ .Values.controller.startupTimeout }}
            {{- with .Values.controller.startupTaint }}
            - {{ printf "--startup-taint=%s" . | quote }}
            {{- end }}
            {{- if .Values.controller.followAliases }}
            - --follow-aliases
            {{- end }}
            {{- if .Values.csi.enabled }}
            - --csi-driver=csi.headpond.dev
            {{- end }}
          env:
            - { name: HEADPOND_WORKLOAD_KINDS, value: {{ join "," .Values.controller.workloadKinds | quote }} }
            - { name: HEADPOND_GROUP_LABELS, value: {{ join "," .Values.controller.groupLabels | quote }} }
            {{- include "headpond.env" . | nindent 12 }}
          ports:
            - { name: http, containerPort: 7086 }
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{ toJson .Values.controller.resources }}
          {{- include "headpond.containerSecurity" . | nindent 10 }}
          volumeMounts: {{- include "headpond.volumeMounts" . | nindent 12 }}
      volumes: {{- include "headpond.volumes" (list . "master") | nindent 8 }}
{{- end }}
