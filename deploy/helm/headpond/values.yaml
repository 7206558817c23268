# See docs/operations/kubernetes.md. values.schema.json rejects unknown keys.

image:
  # Required: where you pushed the image built from deploy/Containerfile.
  repository: ""
  # A tag, or a digest (sha256:...). Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# A node with any of these labels (KEY or KEY=VALUE) is a GPU node. Workers run on GPU nodes, and masters on the others.
gpuNodeLabels:
  - nvidia.com/gpu.present=true
  - cloud.google.com/gke-accelerator
  - eks.amazonaws.com/instance-gpu-count
  - k8s.amazonaws.com/accelerator
  - karpenter.k8s.aws/instance-gpu-count
  - kubernetes.azure.com/accelerator
  - feature.node.kubernetes.io/amd-gpu=true

cache:
  # The mount point of each node's cache disk, or a list of them. The cache is in a subdirectory named after the release.
  hostPath: /var/cache
  # Maximum size on each disk, e.g. 2TiB or 2Ti. Default: the free space, less the reserve.
  capacity: ""
  # Space left free on each disk. The kubelet deletes images below 15 % and evicts pods below 10 %, so lower this only
  # on a disk that the kubelet does not use.
  reserve: 20%

# Used where a Node has no provider id or topology labels.
location:
  cloud: local
  region: local
  zone: local

hub:
  # The upstream of the Hugging Face mirror, or "off".
  endpoint: https://huggingface.co
  # Name of a Secret whose key `token` is a Hub token, with which policies load gated models.
  tokenSecret: ""

# Access control is always on. Each grant has a right (read, load, write, admin), a path, and one of:
#   { namespace: team }                         all service accounts of a namespace
#   { namespace: team, serviceAccount: vllm }   one service account
#   { to: "group:sso:research" }                any user or group
grants: []

# The cache space that each namespace may protect on a node with its pods and CachedModels: a size, a percentage of the
# node's cache, or unlimited. "*" is the default, e.g. { "*": 40%, chat: 2Ti }.
quotas: {}

# Under stores to mount: { path: /models, uri: "s3://bucket/models", options: { region: eu-west-1 }, readOnly: true }.
# Write a secret option as "env:NAME" or "file:/path". Changed options apply in place. To remove a mount or
# change more of its URI than the tag or revision, run `headpond unmount`.
mounts: []

# Egress budgets, with the options of `headpond egress budget set`: { name: eu, limit: $500, to: "aws/eu-*", hard: true }.
# Changes to grants, quotas, mounts and budgets restart no pod (docs/operations/declared-state.md).
budgets: []

# Names of Secrets of type kubernetes.io/dockerconfigjson, for oci:// mounts. A mount uses one with the option
# dockerConfig: "file:/run/headpond/registry/NAME". A change of a Secret's content needs no restart.
registrySecrets: []

# Makes this cluster a site of a home cluster (docs/guides/sites.md). Set one of these. It is used once, and can stay.
site:
  # What `headpond sites invite` printed at home.
  invitation: ""
  # Or the name of a Secret with the key `invitation`.
  existingSecret: ""

# Makes this cluster a home: one address in front of the workers' data port, for sites to connect to.
sites:
  # The HOST:PORT that invitations name: a DNS name or fixed address of the Service. Default: `sites invite --address`.
  address: ""
  service:
    enabled: false
    # LoadBalancer, NodePort or ClusterIP. A load balancer must pass TCP through, without ending TLS.
    type: LoadBalancer
    port: 7080
    # 0: Kubernetes chooses one.
    nodePort: 0
    annotations: {}
    loadBalancerClass: ""
    # The addresses that sites connect from, as CIDRs. Empty: any.
    sourceRanges: []
    # Local keeps the sites' addresses, and avoids a hop between nodes.
    externalTrafficPolicy: Local
  # Creates a NetworkPolicy that admits sourceRanges, and all pods of this cluster, to the workers. It needs
  # workers.hostNetwork: false.
  networkPolicy: false

# Scheduled backups of the masters' metadata. Empty: none.
backup:
  # A bucket or directory that only this cluster writes backups to, e.g. s3://bucket/headpond-backups.
  uri: ""
  # As for a mount.
  options: {}
  schedule: "7 * * * *"
  # The number of backups that are kept.
  keep: 48

# A new id stops all masters, sets their data aside and restores the cluster. Each id does so once, so it can stay here.
restore:
  id: ""
  # latest, the name of a backup, or the pod of a master whose disk has survived.
  from: latest

# Masters that have all lost their disks wait for a restore. A new id lets them start an empty cluster instead. It does
# nothing to masters that have data, and can stay here.
bootstrap:
  id: ""

tls:
  # By default, the chart creates a CA and renews the certificates on this schedule when they are due.
  renewalSchedule: "17 3 * * *"
  lifetimeDays: 365
  # Or let cert-manager issue them, from a CA dedicated to Headpond: { name: headpond-ca, kind: Issuer }.
  # That CA must keep its key (docs/reference/tls.md).
  issuerRef: {}
  # Or name your own Secrets with ca.crt, tls.crt and tls.key: { master: NAME, worker: NAME }.
  existingSecrets: {}

# Where the masters keep their metadata (docs/journals.md). An installed release changes it only through a restore.
journal:
  # raft: on the masters' own volumes. zookeeper: in a bucket or a shared volume, so that masters need no volumes.
  type: raft
  zookeeper:
    # An existing ensemble, e.g. [zk-0.zk.infra:2181, zk-1.zk.infra:2181, zk-2.zk.infra:2181].
    servers: []
    # Default: /headpond/NAMESPACE/NAME. Each cluster needs its own.
    root: ""
    sessionTimeout: 2s
    # s3://bucket/prefix or gs://bucket/prefix, with options as for a mount.
    store: ""
    storeOptions: {}
    # Or a ReadWriteMany claim, which masters mount at /mnt/journal. `store` then defaults to file:///mnt/journal.
    existingClaim: ""
    # A Secret whose keys only masters get, as files in /run/headpond/journal. Name them in storeOptions as "file:/run/…",
    # or in config.journal.zookeeper, which takes the settings for authentication and TLS.
    existingSecret: ""

# Lets `helm install` read the cluster's nodes and storage classes, and fail at once if Headpond could not start.
preflight: true

masters:
  # 1, 3, 5 or 7. With the ZooKeeper journal, any number up to 7.
  replicas: 3
  # Overrides image.tag, to upgrade the workers before the masters.
  imageTag: ""
  # For the Raft journal. Kubernetes refuses to change these in an upgrade. To grow a volume, edit its claim.
  storage:
    size: 50Gi
    # Default: the cluster's default StorageClass.
    className: ""
  # Three masters fit on a small node. Give each a CPU and 2Gi for a large fleet.
  resources:
    requests: { cpu: 250m, memory: 1Gi }
  # Set to false if the cluster has only GPU nodes.
  avoidGpuNodes: true
  # Whether masters must run on different nodes: preferred, or required for production.
  antiAffinity: preferred
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  # How long an updated master must be ready before the next one restarts.
  minReadySeconds: 10
  # Allows an upgrade to restart the masters although one is down, so that they lose their majority for a while.
  allowDowntime: false
  # If set, these replace what the chart derives from avoidGpuNodes and antiAffinity, and its spread over zones.
  affinity: {}
  topologySpreadConstraints: []
  podLabels: {}
  podAnnotations: {}
  podSecurityContext: {}

workers:
  # If set, selects the workers' nodes instead of gpuNodeLabels.
  nodeSelector: {}
  tolerations:
    - operator: Exists
  resources:
    requests: { cpu: "1", memory: 2Gi }
  # Default: a class that the chart creates, above ordinary workloads.
  priorityClassName: ""
  maxUnavailable: 10%
  # Set to false for GKE's workload identity, or where the host network is forbidden. Blocks then cross the pod network.
  hostNetwork: true
  # Overrides `image` on the workers' nodes, e.g. { tag: 0.13.0-arm64 }.
  image: {}
  # If set, replaces the affinity for gpuNodeLabels.
  affinity: {}
  podLabels: {}
  podAnnotations: {}
  podSecurityContext: {}

# The CSI driver, which gives pods models as volumes. It is a privileged container in each worker's pod. Only one
# release in a cluster can enable it.
csi:
  enabled: true
  # The kubelet's root directory, without symbolic links. MicroK8s: /var/snap/microk8s/common/var/lib/kubelet.
  kubeletDir: /var/lib/kubelet
  # The node's port for health checks and metrics.
  port: 7085
  # The node's port on which each pod with a volume gets a Hub mirror, at /pods/POD_UID, e.g. 7088. 0: none.
  mirrorPort: 0
  resources:
    requests: { cpu: 50m, memory: 256Mi }
  # Restores and saves volumes with the attribute `compileCache` (docs/guides/fast-starts.md). Needs a writable mount at
  # /artifacts. Lets the workers' pods read the Pod objects, claims and PersistentVolumes of every namespace.
  compileCaches:
    enabled: false
    # The most that a pod can write to such a volume, which is in memory. Sets of up to half this size are saved.
    size: 8Gi
  # Allows volumes with `mode: lazy`, whose pods start while the model loads. Adds a privileged pod with the node's PID
  # namespace to each worker's node, which holds their FUSE mounts.
  lazy:
    enabled: false
    # Options of new mounts, e.g. [timeout=30m, passthrough=off].
    mountOptions: []
    resources:
      requests: { cpu: 10m, memory: 128Mi }

# The controller of CachedModel resources. It also removes startup taints, and tells the masters about deleted Nodes.
# Only one release in a cluster can enable it.
controller:
  enabled: true
  # A node's startup taint is removed after this long, even if the node is not ready.
  startupTimeout: 10m
  # A taint key to treat like headpond.dev/not-ready. On GKE and AKS: startup-taint.cluster-autoscaler.kubernetes.io/headpond.
  startupTaint: ""
  # Roll the workloads whose pods have the annotation headpond.dev/model when that alias moves, and let rollouts wait for
  # them. This lets the controller patch the kinds below, and annotate and delete pods, in every namespace.
  followAliases: false
  # The resources that can follow, and those between them and their pods, as PLURAL.GROUP. Their CRDs need not exist.
  # Deployments and StatefulSets are always included. Helm replaces a list, so repeat the other defaults that you need.
  workloadKinds:
    - deployments.apps
    - statefulsets.apps
    - leaderworkersets.leaderworkerset.x-k8s.io
    - inferenceservices.serving.kserve.io
    - llminferenceservices.serving.kserve.io
    - services.serving.knative.dev
    - configurations.serving.knative.dev
    - revisions.serving.knative.dev
    - rayclusters.ray.io
    - rayservices.ray.io
    - rollouts.argoproj.io
  # Pods with the same value of one of these labels are the ranks of one engine, and get the same version.
  # Helm replaces a list, so if you set this one, repeat the defaults that you need.
  groupLabels:
    - leaderworkerset.sigs.k8s.io/group-key
    - ray.io/cluster
    - training.kubeflow.org/job-name
    - volcano.sh/job-name
  podLabels: {}
  podAnnotations: {}
  podSecurityContext: {}
  resources:
    requests: { cpu: 50m, memory: 256Mi }

# Added to masters and workers, e.g. for the credentials of under stores or a proxy.
env: []
envFrom: []
volumes: []
volumeMounts: []
serviceAccountAnnotations: {}

# Added to all pods, including those of hooks and CronJobs. The values of the same name under masters, workers, csi.lazy,
# controller and jobs take precedence.
podAnnotations: {}
podLabels: {}
podSecurityContext: {}
# Added to the security context of all containers that are not privileged.
securityContext: {}
# Lets OpenShift choose user ids, and grants the workers its `privileged` security context constraint.
openShift: false

# The pods of hooks and CronJobs. In a service mesh, turn sidecar injection off here.
jobs:
  podLabels: {}
  podAnnotations: {}
  podSecurityContext: {}
  resources: {}

# Added to all objects. Pods get only the labels.
commonLabels: {}
commonAnnotations: {}
# Replaces the prefix of all names, and the name of the cache directory. Never change it for an installed release.
fullnameOverride: ""
# Further manifests, such as a NetworkPolicy. They are rendered as templates.
extraObjects: []

metrics:
  # Creates a PodMonitor for the Prometheus Operator.
  podMonitor: false
  # Creates a PrometheusRule with the alerts in monitoring/alerts.yaml.
  alerts: false
  # Creates a ConfigMap with the dashboards, labelled for Grafana's sidecar.
  dashboards: false
  # Labels of these three. kube-prometheus-stack selects { release: NAME_OF_ITS_RELEASE } by default.
  labels: {}
  # Added to every alert, for routing.
  alertLabels: {}
  # Where you publish a copy of the repository's docs/ directory, without that name. Gives alerts a runbook_url.
  runbookUrl: ""

# OpenTelemetry traces of masters and workers. Set other OTEL_* variables in `env`.
tracing:
  # A collector's OTLP/HTTP address, e.g. http://otel-collector.monitoring:4318. Empty: no traces are exported.
  # For its gRPC port, also set OTEL_EXPORTER_OTLP_PROTOCOL to grpc in `env`.
  endpoint: ""
  # The share of traces that is exported, unless the caller's traceparent has decided.
  sampleRatio: 1
  # A Secret whose key `headers` has name=value pairs for the collector, separated by commas.
  headersSecret: ""

clusterDomain: cluster.local

# Any other settings, as in headpond.yaml (docs/configuration.md). They override those that the chart sets.
config: {}
