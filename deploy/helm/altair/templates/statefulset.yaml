{{- /* Kubernetes refuses another size in a StatefulSet that is there, and does not say what to do. */ -}}
{{- $name := include "altair.name" . }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $size := (index .spec.volumeClaimTemplates 0).spec.resources.requests.storage }}
{{- if ne (include "altair.bytes" $size) (include "altair.bytes" $.Values.storage.size) }}
{{- $ask := printf "{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"%s\"}}}}" $.Values.storage.size }}
{{- fail (printf "storage.size is %s, and the brokers' volumes have %s. Enlarge the volume of each broker, let the StatefulSet go without its pods, and repeat this:\n\n  kubectl -n %s patch pvc data-%s-1 -p '%s'    # and those of the other brokers\n  kubectl -n %s delete statefulset %s --cascade=orphan" $.Values.storage.size $size $.Release.Namespace $name $ask $.Release.Namespace $name) }}
{{- end }}
{{- end }}
{{- $scheme := empty .Values.tls.secret | ternary "HTTP" "HTTPS" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  serviceName: {{ include "altair.name" . }}-peers
  replicas: {{ .Values.replicas }}
  # The pod {{ include "altair.name" . }}-1 is broker 1.
  ordinals: { start: 1 }
  # A broker is ready when it hears a majority, so all start together. Updates still go from one to the next.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "altair.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "altair.labels" . | nindent 8 }}
      annotations:
        # Another configuration restarts the brokers, one after the other.
        checksum/config: {{ include (print $.Template.BasePath "/config.yaml") . | sha256sum }}
    spec:
      # Five seconds until services know, and twenty in which it hands its leaderships over and flushes.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- if not (hasKey .Values.pod "affinity") }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "altair.labels" . | nindent 20 }}
      {{- end }}
      {{- with .Values.pod }}
      {{- toYaml . | nindent 6 }}
      {{- end }}
      containers:
        - name: altair
          image: {{ .Values.image.repository }}:{{ .Values.image.tag }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --config, /etc/altair/altair.yaml]
          env:
            - name: ALTAIR_POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ALTAIR_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: ALTAIR_NUMBER
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            # Empty where the cluster does not tell pods their zone.
            - name: ALTAIR_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- with .Values.security.secret }}
            - name: ALTAIR_ADMIN_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ . }}, key: password } }
            {{- end }}
          ports:
            - { name: grpc, containerPort: 7400 }
            - { name: http, containerPort: 8080 }
            - { name: kafka, containerPort: 9092 }
            - { name: peer, containerPort: 7500 }
          # An hour to read its log after a crash.
          startupProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 1800
          # Only whether the process answers: a restart does not bring a majority back.
          livenessProbe:
            httpGet: { path: /health/live, port: http, scheme: {{ $scheme }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health/ready, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/altair }
            - { name: config, mountPath: /etc/altair }
      volumes:
        - name: config
          projected:
            defaultMode: 0440
            sources:
              - configMap: { name: {{ include "altair.name" . }} }
              {{- with .Values.tls.secret }}
              - secret: { name: {{ . }} }
              {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
