# Three masters with a Raft journal. See docs/operations/kubernetes.md for the values to edit and for replacing a lost disk.
apiVersion: v1
kind: ConfigMap
metadata:
  name: headpond-masters
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
data:
  # Set this to the output of `uuidgen` before the first apply. Never change it or reuse it for another cluster.
  HEADPOND_CLUSTER_ID: ""
  HEADPOND_CLUSTER_NAME: headpond
  HEADPOND_JOURNAL_TYPE: raft
  HEADPOND_JOURNAL_RAFT_MEMBERS: headpond-master-0=headpond-master-0.headpond-masters:7072,headpond-master-1=headpond-master-1.headpond-masters:7072,headpond-master-2=headpond-master-2.headpond-masters:7072
  MASTERS: headpond-master-0.headpond-masters:7070,headpond-master-1.headpond-masters:7070,headpond-master-2.headpond-masters:7070
  # New IDs for masters that lost their disk, separated by spaces: headpond-master-1=headpond-master-1b
  NEW_IDS: ""
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: headpond-master-start
  labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
data:
  start.sh: |
    set -eu
    for pair in $NEW_IDS; do
      if [ "${pair%%=*}" = "$HEADPOND_MASTER_ID" ]; then
        export HEADPOND_MASTER_ID="${pair#*=}"
        exec headpond master --json --join "$MASTERS"
      fi
    done
    if [ ! -e "$HEADPOND_MASTER_DIR/journal" ]; then headpond format; fi
    exec headpond master --json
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
  selector:
    matchLabels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
  template:
    metadata:
      labels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: headpond, app.kubernetes.io/component: master }
      securityContext: { runAsNonRoot: true, runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000 }
      containers:
        - name: master
          image: headpond:0.2.0
          command: ["sh", "/etc/headpond-start/start.sh"]
          envFrom:
            - configMapRef: { name: headpond-masters }
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - { name: HEADPOND_MASTER_ID, value: $(POD_NAME) }
            - { name: HEADPOND_MASTER_ADVERTISE, value: $(POD_NAME).headpond-masters }
            - { name: HEADPOND_MASTERS, value: $(MASTERS) }
            - { name: HOME, value: /var/lib/headpond }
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
          # Opening a large state can delay the first response.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 5
            failureThreshold: 240
          resources:
            requests: { cpu: "1", memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: ["ALL"] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/headpond }
            - { name: start, mountPath: /etc/headpond-start }
      volumes:
        - name: start
          configMap: { name: headpond-master-start }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: ["ReadWriteOnce"]
        resources: { requests: { storage: 50Gi } }
