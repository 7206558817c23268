# A worker on each GPU node. It caches models on the node's NVMe disk and serves the node's pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: headpond-workers
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: worker }
data:
  HEADPOND_WORKER_MASTERS: headpond-master-0.headpond-masters:7070,headpond-master-1.headpond-masters:7070,headpond-master-2.headpond-masters:7070
  # The cluster's location as cloud/region/zone. The node name is appended.
  PLACE: cloud/region/zone
  HEADPOND_WORKER_DIRS: /nvme/headpond
  # Expose READY models as directories below /nvme/headpond/files.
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
      nodeSelector: { nvidia.com/gpu.present: "true" }
      tolerations:
        - { key: nvidia.com/gpu, operator: Exists, effect: NoSchedule }
      # Peers and local pods connect to the node's address, without the overlay network.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      containers:
        - name: worker
          image: headpond:0.2.0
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
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
          resources:
            requests: { cpu: "2", memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: nvme, mountPath: /nvme }
      volumes:
        - name: nvme
          hostPath: { path: /mnt/nvme0, type: Directory }
