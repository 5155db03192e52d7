# A three-broker cluster: kubectl apply -f deploy/kubernetes/altair.yaml. Generated from the chart in deploy/helm/altair by `just manifests`.
---
# Without TLS, any host that reaches the inter-broker port is trusted as a broker.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: altair
  labels:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: altair
      app.kubernetes.io/instance: "altair"
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: altair
              app.kubernetes.io/instance: "altair"
    - ports:
        - port: 7400
        - port: 8080
        - port: 9092
---
# Node drains evict one broker at a time, and wait until it is ready again before evicting the next.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: altair
  labels:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: altair
      app.kubernetes.io/instance: "altair"
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: altair
  labels:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
data:
  altair.yaml: |
    node:
      id: ${ALTAIR_NUMBER}
      rack: ${ALTAIR_ZONE:-}
      # Gives Services time to stop routing clients to a broker before it shuts down.
      stop_delay_ms: 5s
    cluster:
      name: altair
      seeds:
        - altair-1.altair-peers.${ALTAIR_NAMESPACE}.svc:7500
        - altair-2.altair-peers.${ALTAIR_NAMESPACE}.svc:7500
        - altair-3.altair-peers.${ALTAIR_NAMESPACE}.svc:7500
      bootstrap_expect: 3
    grpc:
      addr: 0.0.0.0:7400
    http:
      addr: 0.0.0.0:8080
    peer:
      addr: 0.0.0.0:7500
      advertise: ${ALTAIR_POD}.altair-peers.${ALTAIR_NAMESPACE}.svc:7500
    storage:
      data_dir: /var/lib/altair
    telemetry:
      log_format: json
---
# The bootstrap Service for clients. Any broker returns the addresses of the others.
apiVersion: v1
kind: Service
metadata:
  name: altair
  labels:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
spec:
  selector:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
  ports:
    - { name: grpc, port: 7400, targetPort: grpc }
    - { name: http, port: 8080, targetPort: http }
    - { name: kafka, port: 9092, targetPort: kafka }
---
# A headless Service that gives each broker a DNS name. It includes brokers that are not ready, because they
# must find each other to form the cluster.
apiVersion: v1
kind: Service
metadata:
  name: altair-peers
  labels:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
  ports:
    - { name: peer, port: 7500, targetPort: peer }
    - { name: grpc, port: 7400, targetPort: grpc }
    - { name: http, port: 8080, targetPort: http }
    - { name: kafka, port: 9092, targetPort: kafka }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: altair
  labels:
    app.kubernetes.io/name: altair
    app.kubernetes.io/instance: "altair"
spec:
  serviceName: altair-peers
  replicas: 3
  # The pod altair-1 runs broker 1.
  ordinals: { start: 1 }
  # A broker becomes ready only when it can reach a quorum, so all pods must start in parallel. Rolling
  # updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/name: altair
      app.kubernetes.io/instance: "altair"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: altair
        app.kubernetes.io/instance: "altair"
      annotations:
        # A configuration change triggers a rolling restart.
        checksum/config: 4b56739197851f681ac71b1392c323c985be8d256dcaa29392568392e83d5eb6
    spec:
      # Shutdown takes 5 s for Services to update, then up to 20 s to transfer leadership and flush data.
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
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: altair
                    app.kubernetes.io/instance: "altair"
      containers:
        - name: altair
          image: altair:dev
          imagePullPolicy: IfNotPresent
          args: [serve, --config, /etc/altair/altair.yaml]
          env:
            - name: ALTAIR_POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ALTAIR_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: ALTAIR_NUMBER
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            # Empty if Kubernetes does not label pods with their zone.
            - name: ALTAIR_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
          ports:
            - { name: grpc, containerPort: 7400 }
            - { name: http, containerPort: 8080 }
            - { name: kafka, containerPort: 9092 }
            - { name: peer, containerPort: 7500 }
          # Allows up to an hour for log recovery after a crash.
          startupProbe:
            httpGet: { path: /health/live, port: http, scheme: HTTP }
            periodSeconds: 2
            failureThreshold: 1800
          # Checks only that the process responds, because a restart cannot restore a lost quorum.
          livenessProbe:
            httpGet: { path: /health/live, port: http, scheme: HTTP }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A restarted broker becomes ready when its replicas have caught up, so that the next one can stop.
          readinessProbe:
            httpGet: { path: "/health/ready?catch_up=rollout", port: http, scheme: HTTP }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 2Gi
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
              - configMap: { name: altair }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 100Gi } }
