{{- $name := include "kvorum.fullname" . -}}
{{- include "kvorum.check" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{ include "kvorum.labels" . }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # The default policy would wait for the first pod, which cannot become ready without the others.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  # Without a partition, a pod that is deleted during a stalled update would come back with the former settings.
  updateStrategy: { type: RollingUpdate, rollingUpdate: { partition: 0 } }
  selector:
    matchLabels: {{ include "kvorum.selector" . }}
  template:
    metadata:
      labels: {{ include "kvorum.podLabels" . }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      serviceAccountName: {{ include "kvorum.serviceAccount" . }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      # After the preStop hook, a node transfers the leadership of its groups and flushes its store.
      terminationGracePeriodSeconds: {{ add .Values.stopWaitSeconds 120 }}
      securityContext: {{ mergeOverwrite (include "kvorum.podSecurityContext" . | fromYaml) (.Values.podSecurityContext | default dict) | toJson }}
      {{- $affinity := include "kvorum.affinity" . | fromYaml }}
      {{- range $kind, $terms := .Values.affinity }}{{ $_ := set $affinity $kind $terms }}{{ end }}
      affinity: {{ toJson $affinity }}
      {{- if .Values.zones }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{ include "kvorum.selector" . }}
      {{- end }}
      containers:
        - name: kvorum
          image: {{ .Values.image.repository }}:{{ include "kvorum.tag" . }}
          {{- with .Values.image.pullPolicy }}
          imagePullPolicy: {{ . }}
          {{- end }}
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
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
            {{- range $name, $value := mergeOverwrite (include "kvorum.settings" . | fromYaml) .Values.settings }}
            - { name: KVORUM_{{ upper $name }}, value: {{ kindIs "string" $value | ternary $value (toJson $value) | quote }} }
            {{- end }}
          envFrom:
            - secretRef: { name: {{ .Values.backup.secret | default (print $name "-backup") }}, optional: {{ empty .Values.backup.secret }} }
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
                command: {{ include "kvorum.preStop" . }}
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
            - { name: tmp, mountPath: /tmp }
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
            {{- $secrets := dict "secrets" (include "kvorum.secret" .) "generated" (include "kvorum.generatedSecret" .) "tls" .Values.tls.secret "identity" .Values.restore.identitySecret }}
            {{- range $name, $secret := $secrets }}{{ if $secret }}
            - { name: {{ $name }}, mountPath: /{{ $name }}, readOnly: true }
            {{- end }}{{ end }}
      volumes:
        # Imports and exports keep large values here.
        - { name: tmp, emptyDir: {} }
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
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
