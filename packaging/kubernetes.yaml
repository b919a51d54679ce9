# The Helm chart with its default values, written by `scripts/ci/kubernetes generate`. See docs/operations/kubernetes.md.
---
# Source: kvorum/templates/disruption-budget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvorum
  labels: {"app.kubernetes.io/instance":"kvorum","app.kubernetes.io/managed-by":"Helm","app.kubernetes.io/name":"kvorum","app.kubernetes.io/version":"0.5.0","helm.sh/chart":"kvorum-0.5.0"}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {"app.kubernetes.io/name":"kvorum"}

---
# Source: kvorum/templates/service-account.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kvorum
  labels: {"app.kubernetes.io/instance":"kvorum","app.kubernetes.io/managed-by":"Helm","app.kubernetes.io/name":"kvorum","app.kubernetes.io/version":"0.5.0","helm.sh/chart":"kvorum-0.5.0"}
  annotations: {}

---
# Source: kvorum/templates/services.yaml
# Gives each pod a stable name.
apiVersion: v1
kind: Service
metadata:
  name: kvorum-nodes
  labels: {"app.kubernetes.io/instance":"kvorum","app.kubernetes.io/managed-by":"Helm","app.kubernetes.io/name":"kvorum","app.kubernetes.io/version":"0.5.0","helm.sh/chart":"kvorum-0.5.0"}
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others.
  publishNotReadyAddresses: true
  selector: {"app.kubernetes.io/name":"kvorum"}
  ports:
    - { name: peer, port: 7379, targetPort: peer }
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }
---
# Source: kvorum/templates/services.yaml
# The address for clients. Every ready node accepts every command.
apiVersion: v1
kind: Service
metadata:
  name: kvorum
  labels: {"app.kubernetes.io/instance":"kvorum","app.kubernetes.io/managed-by":"Helm","app.kubernetes.io/name":"kvorum","app.kubernetes.io/version":"0.5.0","helm.sh/chart":"kvorum-0.5.0"}
spec:
  selector: {"app.kubernetes.io/name":"kvorum"}
  ports:
    - { name: resp, port: 6379, targetPort: resp }
    - { name: http, port: 8379, targetPort: http }

---
# Source: kvorum/templates/stateful-set.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvorum
  labels: {"app.kubernetes.io/instance":"kvorum","app.kubernetes.io/managed-by":"Helm","app.kubernetes.io/name":"kvorum","app.kubernetes.io/version":"0.5.0","helm.sh/chart":"kvorum-0.5.0"}
spec:
  serviceName: kvorum-nodes
  replicas: 3
  # The default policy would wait for the first pod, which cannot become ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  # Without a partition, a pod that is deleted during a stalled update would come back with the former settings.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  selector:
    matchLabels: {"app.kubernetes.io/name":"kvorum"}
  template:
    metadata:
      labels: {"app.kubernetes.io/instance":"kvorum","app.kubernetes.io/managed-by":"Helm","app.kubernetes.io/name":"kvorum","app.kubernetes.io/version":"0.5.0","helm.sh/chart":"kvorum-0.5.0"}
      annotations: {}
    spec:
      serviceAccountName: kvorum
      imagePullSecrets: []
      nodeSelector: {}
      tolerations: []
      automountServiceAccountToken: false
      enableServiceLinks: false
      # After the preStop hook, a node transfers the leadership of its groups and flushes its store.
      terminationGracePeriodSeconds: 1920
      securityContext: {"fsGroup":65532,"fsGroupChangePolicy":"OnRootMismatch","runAsGroup":65532,"runAsNonRoot":true,"runAsUser":65532,"seccompProfile":{"type":"RuntimeDefault"}}
      affinity: {"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{"matchLabels":{"app.kubernetes.io/name":"kvorum"}},"topologyKey":"kubernetes.io/hostname"}]}}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {"app.kubernetes.io/name":"kvorum"}
      containers:
        - name: kvorum
          image: registry.example.com/kvorum:0.5.0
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
            - { name: KVORUM_ADVERTISE, value: "$(KVORUM_NAME).kvorum-nodes.$(POD_NAMESPACE).svc" }
            - { name: KVORUM_CLUSTER_SECRET_FILE, value: "/secrets/cluster-secret" }
            - { name: KVORUM_DATA, value: "/data/store" }
            - { name: KVORUM_HTTP, value: "0.0.0.0:8379" }
            - { name: KVORUM_LOG_FORMAT, value: "json" }
            - { name: KVORUM_MEMORY, value: "1GiB" }
            - { name: KVORUM_PEER, value: "0.0.0.0:7379" }
            - { name: KVORUM_PEERS, value: "kvorum-0=kvorum-0.kvorum-nodes.$(POD_NAMESPACE).svc:7379,kvorum-1=kvorum-1.kvorum-nodes.$(POD_NAMESPACE).svc:7379,kvorum-2=kvorum-2.kvorum-nodes.$(POD_NAMESPACE).svc:7379" }
            - { name: KVORUM_REQUIREPASS_FILE, value: "/secrets/password" }
            - { name: KVORUM_RESP, value: "0.0.0.0:6379" }
            - { name: KVORUM_SHUTDOWN_DELAY, value: "5" }
          envFrom:
            - secretRef: { name: kvorum-backup, optional: true }
          ports:
            - { name: resp, containerPort: 6379 }
            - { name: http, containerPort: 8379 }
            - { name: peer, containerPort: 7379 }
          # With the policy Parallel, a rolling update deletes a pod even while another one is down.
          lifecycle:
            preStop:
              exec:
                command: ["kvorum","cluster","request-stop","--terminating","--http","localhost:8379","--wait","1800"]
          # A node does not answer while it replays its log or restores a backup.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: HTTP }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 360
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: HTTP }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          # Several failures are required, so that an election does not remove all pods from the Service.
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTP }
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          resources: {"limits":{"memory":"2Gi"},"requests":{"cpu":"1","memory":"2Gi"}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            - { name: secrets, mountPath: /secrets, readOnly: true }
      volumes:
        # Imports and exports keep large values here.
        - { name: tmp, emptyDir: {} }
        - name: secrets
          secret: { secretName: kvorum }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
