# A worker on each GPU node. It caches models on the node's NVMe disk and serves the node's pods.
# THIS CLUSTER IS OPEN: without TLS and access control, whoever reaches a node's address can read and change everything.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: headpond-workers
description: Headpond workers, which the other pods of a GPU node depend on.
value: 1000000000
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: headpond-workers
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: worker }
data:
  HEADPOND_CLUSTER_OPEN: "true"
  HEADPOND_WORKER_MASTERS: headpond-master-0.headpond-masters:7070,headpond-master-1.headpond-masters:7070,headpond-master-2.headpond-masters:7070
  # The cluster's location as cloud/region/zone. The node name is appended.
  PLACE: cloud/region/zone
  HEADPOND_WORKER_DIRS: /mnt/nvme0/headpond
  # The kubelet deletes images below 15 % of free space. Lower this if it does not use the same file system.
  HEADPOND_WORKER_RESERVE: 20%
  # Expose READY models as directories below /mnt/nvme0/headpond/files.
  HEADPOND_WORKER_FILES: ready
  HEADPOND_MASTERS: headpond-master-0.headpond-masters:7070,headpond-master-1.headpond-masters:7070,headpond-master-2.headpond-masters:7070
  HEADPOND_GATEWAYS_HF: 0.0.0.0:7083
  HEADPOND_GATEWAYS_FILES: 0.0.0.0:7084
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: headpond-worker
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: worker }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: worker }
  updateStrategy:
    rollingUpdate: { maxUnavailable: 10% }
  template:
    metadata:
      labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: worker }
    spec:
      enableServiceLinks: false
      priorityClassName: headpond-workers
      nodeSelector: { nvidia.com/gpu.present: "true" }
      tolerations:
        - { key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }
      # Peers and local pods connect to the node's address, without the overlay network.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: worker
          image: headpond:0.14.0
          args: ["worker", "--json"]
          envFrom:
            - configMapRef: { name: headpond-workers }
          env:
            - name: NODE_NAME
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: HEADPOND_WORKER_ADVERTISE
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
            - { name: HEADPOND_WORKER_PLACE, value: $(PLACE)/$(NODE_NAME) }
          ports:
            - { name: data, containerPort: 7080 }
            - { name: http, containerPort: 7081 }
            - { name: hf, containerPort: 7083 }
            - { name: files, containerPort: 7084 }
          # Recovering a large cache delays the first response.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 2
            failureThreshold: 600
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          resources:
            requests: { cpu: "2", memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: ["ALL"] }
            seccompProfile: { type: RuntimeDefault }
          volumeMounts:
            - { name: nvme, mountPath: /mnt/nvme0 }
      volumes:
        - name: nvme
          hostPath: { path: /mnt/nvme0, type: Directory }
