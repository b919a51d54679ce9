# A cluster of three nodes. docs/kubernetes.md explains how to create the Secret and choose the image.

# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: kvorum-nodes
  labels: { app.kubernetes.io/name: kvorum }
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: kvorum }
  ports:
    - { name: peer, port: 7379, targetPort: peer }
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }
---
# The address for clients. Every ready node accepts every command.
apiVersion: v1
kind: Service
metadata:
  name: kvorum
  labels: { app.kubernetes.io/name: kvorum }
spec:
  selector: { app.kubernetes.io/name: kvorum }
  ports:
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
  labels: { app.kubernetes.io/name: kvorum }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: kvorum }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
  labels: { app.kubernetes.io/name: kvorum }
spec:
  serviceName: kvorum-nodes
  # KVORUM_PEERS below must list every pod.
  replicas: 3
  # The default policy would wait for the first pod, which cannot become ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy: { type: RollingUpdate }
  selector:
    matchLabels: { app.kubernetes.io/name: kvorum }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvorum }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # On SIGTERM a node transfers the leadership of its groups and flushes its store.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: kvorum }
      # Remove this constraint if the machines have no zone label.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: { app.kubernetes.io/name: kvorum }
      containers:
        - name: kvorum
          image: registry.example.com/kvorum:0.4.0
          args: [serve]
          env:
            - name: KVORUM_NAME
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            # This is empty unless Kubernetes copies the label from the machine to the pod.
            - name: KVORUM_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            - name: KVORUM_PEERS
              value: >-
                kvorum-0=kvorum-0.kvorum-nodes.$(POD_NAMESPACE).svc:7379,
                kvorum-1=kvorum-1.kvorum-nodes.$(POD_NAMESPACE).svc:7379,
                kvorum-2=kvorum-2.kvorum-nodes.$(POD_NAMESPACE).svc:7379
            # The pod's own name may not resolve yet when it starts, so it listens on all addresses.
            - { name: KVORUM_PEER, value: "0.0.0.0:7379" }
            - { name: KVORUM_RESP, value: "0.0.0.0:6379" }
            - { name: KVORUM_HTTP, value: "0.0.0.0:8379" }
            # The root of a volume belongs to root and may contain lost+found.
            - { name: KVORUM_DATA, value: /data/store }
            # The rest of the container's memory is left to the page cache and to subcommands.
            - { name: KVORUM_MEMORY, value: 1GiB }
            - { name: KVORUM_LOG_FORMAT, value: json }
            - { name: KVORUM_REQUIREPASS_FILE, value: /secrets/password }
            - { name: KVORUM_CLUSTER_SECRET_FILE, value: /secrets/cluster-secret }
          envFrom:
            - secretRef: { name: kvorum-backup, optional: true }
          ports:
            - { name: resp, containerPort: 6379 }
            - { name: http, containerPort: 8379 }
            - { name: peer, containerPort: 7379 }
          # A node does not answer while it replays its log.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Several failures are required, so that an election does not remove all pods from the Service.
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: kvorum }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
