# Three masters with a Raft journal. See "Plain manifests" in docs/reference/helm-chart.md.
# THIS CLUSTER IS OPEN: without TLS and access control, whoever reaches its ports can read and change everything.
apiVersion: v1
kind: ConfigMap
metadata:
  name: headpond-masters
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
data:
  HEADPOND_CLUSTER_NAME: headpond
  HEADPOND_CLUSTER_OPEN: "true"
  HEADPOND_JOURNAL_TYPE: raft
  HEADPOND_JOURNAL_RAFT_MEMBERS: headpond-master-0=headpond-master-0.headpond-masters:7072,headpond-master-1=headpond-master-1.headpond-masters:7072,headpond-master-2=headpond-master-2.headpond-masters:7072
  MASTERS: headpond-master-0.headpond-masters:7070,headpond-master-1.headpond-masters:7070,headpond-master-2.headpond-masters:7070
---
apiVersion: v1
kind: Service
metadata:
  name: headpond-masters
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
spec:
  clusterIP: None
  # Masters must resolve each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
  ports:
    - { name: rpc, port: 7070 }
    - { name: http, port: 7071 }
    - { name: journal, port: 7072 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: headpond-masters
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: headpond-master
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
spec:
  serviceName: headpond-masters
  replicas: 3
  # Bootstrap needs all three initial members at once.
  podManagementPolicy: Parallel
  # Longer than the cluster's DNS cache, so that all clients have found a replaced master before the next one restarts.
  minReadySeconds: 35
  selector:
    matchLabels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
  template:
    metadata:
      labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
    spec:
      enableServiceLinks: false
      affinity:
        # Only preferred, because an existing master's volume may be bound to a GPU node.
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              preference:
                matchExpressions:
                  - { key: nvidia.com/gpu.present, operator: NotIn, values: ["true"] }
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: master
          image: headpond:0.14.0
          args: ["master", "--json", "--auto-join", "$(MASTERS)"]
          envFrom:
            - configMapRef: { name: headpond-masters }
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: HEADPOND_MASTER_ID, value: $(POD_NAME) }
            - { name: HEADPOND_MASTER_ADVERTISE, value: $(POD_NAME).headpond-masters.$(POD_NAMESPACE).svc }
            - { name: HEADPOND_MASTERS, value: $(MASTERS) }
            - { name: HOME, value: /tmp }
            - { name: HEADPOND_MASTER_DIR, value: /var/lib/headpond/master }
          ports:
            - { name: rpc, containerPort: 7070 }
            - { name: http, containerPort: 7071 }
            - { name: journal, containerPort: 7072 }
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
          # Waiting for the other masters, or opening a large state, delays the first response.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 2
            failureThreshold: 600
          resources:
            requests: { cpu: "1", memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/headpond }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: ["ReadWriteOnce"]
        resources: { requests: { storage: 50Gi } }
