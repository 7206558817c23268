{{- /* A template, because Helm never upgrades the files in crds/. Deleting it would delete every CachedModel. */ -}}
{{- if .Values.controller.enabled -}}
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: cachedmodels.headpond.dev
  {{- include "headpond.metadata" (list . "controller" dict (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
spec:
  group: headpond.dev
  scope: Namespaced
  names: { kind: CachedModel, plural: cachedmodels, singular: cachedmodel, categories: [headpond] }
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: { status: {} }
      additionalPrinterColumns:
        - { name: Model, type: string, jsonPath: .spec.model }
        - { name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason' }
        - { name: Nodes, type: string, jsonPath: .status.nodes }
        - { name: Size, type: string, jsonPath: .status.size }
        - { name: Progress, type: string, jsonPath: .status.progress }
        - { name: Time-Left, type: string, jsonPath: .status.timeLeft }
        - { name: Cause, type: string, jsonPath: .status.cause }
        - { name: Age, type: date, jsonPath: .metadata.creationTimestamp }
        - { name: Commit, type: string, priority: 1, jsonPath: .status.commit }
        - { name: Message, type: string, priority: 1, jsonPath: '.status.conditions[?(@.type=="Ready")].message' }
      schema:
        openAPIV3Schema:
          type: object
          description: Keeps a model in the Headpond cache of the selected nodes.
          required: [spec]
          properties:
            spec:
              type: object
              required: [model]
              x-kubernetes-validations:
                - rule: "!has(self.copiesPer) || type(self.copies) == int"
                  message: copiesPer needs a number in copies
              properties:
                model:
                  type: string
                  minLength: 1
                  maxLength: 4096
                  description: "hf://org/name[@revision], org/name[@revision] or a path. Without a revision, the newest version."
                files:
                  type: object
                  description: The files to cache. By default, all.
                  properties:
                    include: { type: array, maxItems: 32, items: { type: string, maxLength: 255 } }
                    exclude: { type: array, maxItems: 32, items: { type: string, maxLength: 255 } }
                    weights:
                      type: string
                      maxLength: 64
                      description: "all, auto, safetensors[:VARIANT] or gguf[:QUANT]."
                nodeSelector:
                  type: object
                  description: Labels that a node must have. By default, all nodes with a worker.
                  additionalProperties: { type: string }
                nodeMatchExpressions:
                  type: array
                  description: Further conditions on a node's labels.
                  items:
                    type: object
                    required: [key, operator]
                    properties:
                      key: { type: string }
                      operator: { type: string, enum: [In, NotIn, Exists, DoesNotExist] }
                      values: { type: array, items: { type: string } }
                copies:
                  x-kubernetes-int-or-string: true
                  default: all
                  description: The number of selected nodes that get the model, or all.
                  x-kubernetes-validations:
                    - rule: "type(self) == int ? self >= 1 && self <= 100000 : self == 'all'"
                      message: must be all or a positive number
                copiesPer:
                  type: string
                  enum: [cloud, region, zone]
                  description: Applies copies to each cloud, region or zone.
                keep:
                  type: integer
                  minimum: 1
                  maximum: 100
                  description: The number of recent versions that are protected from eviction. By default, 1.
                alias:
                  type: string
                  pattern: "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$"
                  description: An alias that switches to each new version once the nodes have it. Needs the right admin.
                priority:
                  type: integer
                  minimum: 0
                  maximum: 9
                  description: The priority of its loads. By default, 5.
                sites:
                  type: array
                  maxItems: 100
                  items: { type: string, minLength: 1, maxLength: 63 }
                  description: The sites that load the model too. By default, all; an empty list means none.
                siteTo:
                  type: string
                  minLength: 1
                  maxLength: 1024
                  description: "The workers of each site that get the model, as in --site-to: all, 2 or gpu=h100,all. By default, as at home."
                waitForSitesSeconds:
                  type: integer
                  minimum: 15
                  description: Makes the alias wait for the sites, except for those that have been silent for this long.
                waves:
                  type: array
                  maxItems: 20
                  description: Groups of sites whose alias switches before that of the rest, in order.
                  items:
                    type: object
                    required: [sites]
                    properties:
                      sites:
                        type: array
                        minItems: 1
                        maxItems: 100
                        items: { type: string, minLength: 1, maxLength: 63 }
                      pauseSeconds:
                        type: integer
                        minimum: 0
                        description: How long they serve a version before the next wave. By default, until it is promoted.
                autoAbort:
                  type: boolean
                  description: Rejects a version if most engines that try it fail, and returns to the last good one.
                abortWindowSeconds:
                  type: integer
                  minimum: 0
                  description: Keeps autoAbort armed until engines have run a version for this long. By default, 1800.
                verdictTeams:
                  type: array
                  maxItems: 100
                  items: { type: string, minLength: 1, maxLength: 1024 }
                  description: The namespaces, or user:NAME, whose pods and engines count for verdicts and gates. By default, all.
                paused:
                  type: boolean
                  description: True keeps the alias where it is, and false resumes its rollout.
                serviceAccountName:
                  type: string
                  default: default
                  maxLength: 253
                  pattern: "^[a-z0-9]([a-z0-9.-]*[a-z0-9])?$"
                  description: The service account of this namespace whose Headpond grants apply.
            status:
              type: object
              properties:
                observedGeneration: { type: integer }
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: { type: string }
                      status: { type: string }
                      reason: { type: string }
                      message: { type: string }
                      observedGeneration: { type: integer }
                      lastTransitionTime: { type: string, format: date-time }
                nodeLabel: { type: string, description: The label of the nodes that have the model. }
                policy: { type: string, description: The name of its Headpond policy. }
                path: { type: string, description: The path of the newest version. }
                commit: { type: string }
                sizeBytes: { type: integer, description: The size of one copy of the selected files. }
                readyNodes: { type: integer }
                wantedNodes: { type: integer }
                loadedBytes: { type: integer, description: The total over the wanted nodes. }
                bytesPerSecond: { type: integer, description: The total over the running loads. }
                secondsLeft: { type: integer }
                cause: { type: string, description: Why the model is not ready; see headpond why. }
                sites:
                  type: array
                  items:
                    type: object
                    properties:
                      name: { type: string }
                      state: { type: string }
                      reason: { type: string }
                rollout:
                  type: object
                  description: The rollout of the alias; see headpond rollout status.
                  properties:
                    state: { type: string }
                    serving: { type: string }
                    commit: { type: string, description: The commit that the alias serves. }
                    next: { type: string }
                    wave: { type: integer }
                    verdict: { type: string, description: "Whether the version is good, bad or unknown, judged by its engines." }
                    gate: { type: string, description: The value for the annotation headpond.dev/promote or headpond.dev/abort. }
                    sites:
                      type: array
                      items:
                        type: object
                        properties:
                          name: { type: string }
                          state: { type: string }
                          serving: { type: string }
                pendingNodes:
                  type: array
                  description: Up to ten nodes that lack the model, failed and slowest first.
                  items:
                    type: object
                    properties:
                      name: { type: string }
                      percent: { type: integer }
                      error: { type: string }
                size: { type: string }
                nodes: { type: string }
                progress: { type: string }
                timeLeft: { type: string }
{{- end }}
