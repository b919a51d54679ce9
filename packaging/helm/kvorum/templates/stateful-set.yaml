{{- if and .Values.replicas (lt (int .Values.replicas) (int .Values.founders)) }}
{{- fail "replicas is less than founders: lower founders too" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "kvorum.labels" . }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ .Values.replicas }}
  # The default policy would wait for the first pod, which cannot become ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy: { type: RollingUpdate }
  selector:
    matchLabels: {{ include "kvorum.labels" . }}
  template:
    metadata:
      labels: {{ merge (include "kvorum.labels" . | fromYaml) .Values.podLabels | toJson }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # After the preStop hook, a node transfers the leadership of its groups and flushes its store.
      terminationGracePeriodSeconds: {{ add .Values.stopWaitSeconds 120 }}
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
                matchLabels: {{ include "kvorum.labels" . }}
      {{- if .Values.zones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "kvorum.labels" . }}
      {{- end }}
      containers:
        - name: kvorum
          image: {{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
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
            {{- range $name, $value := mergeOverwrite (include "kvorum.settings" . | fromYaml) .Values.settings }}
            - { name: KVORUM_{{ upper $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }} }
            {{- end }}
          envFrom:
            - secretRef: { name: {{ .Values.backup.secret | default (print .Release.Name "-backup") }}, optional: {{ empty .Values.backup.secret }} }
          ports:
            - { name: resp, containerPort: 6379 }
            - { name: http, containerPort: 8379 }
            - { name: peer, containerPort: 7379 }
            {{- if .Values.sentinel.enabled }}
            - { name: sentinel, containerPort: 26379 }
            {{- end }}
          {{- if and .Values.stopWaitSeconds (ge (int (max .Values.replicas .Values.founders)) 3) }}
          # With the policy Parallel, a rolling update deletes a pod even while another one is down.
          lifecycle:
            preStop:
              exec:
                command: [kvorum, cluster, may-stop, --http, "localhost:8379", --wait, "{{ int .Values.stopWaitSeconds }}"]
          {{- end }}
          # A node does not answer while it replays its log or restores a backup.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ include "kvorum.scheme" . }} }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: {{ if .Values.restore.from }}17280{{ else }}360{{ end }}
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ include "kvorum.scheme" . }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          # Several failures are required, so that an election does not remove all pods from the Service.
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ include "kvorum.scheme" . }} }
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 3
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- $secrets := dict "secrets" (include "kvorum.secret" .) "tls" .Values.tls.secret "identity" .Values.restore.identitySecret }}
            {{- range $name, $secret := $secrets }}{{ if $secret }}
            - { name: {{ $name }}, mountPath: /{{ $name }}, readOnly: true }
            {{- end }}{{ end }}
      volumes:
        {{- range $name, $secret := $secrets }}{{ if $secret }}
        - name: {{ $name }}
          secret: { secretName: {{ $secret }} }
        {{- end }}{{ end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
