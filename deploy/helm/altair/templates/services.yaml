# The bootstrap Service for clients. Any broker returns the addresses of the others.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
  {{- with (.Values.service).annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: {{- include "altair.labels" . | nindent 4 }}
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
  name: {{ include "altair.name" . }}-peers
  labels:
    {{- include "altair.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "altair.labels" . | nindent 4 }}
  ports:
    - { name: peer, port: 7500, targetPort: peer }
    - { name: grpc, port: 7400, targetPort: grpc }
    - { name: http, port: 8080, targetPort: http }
    - { name: kafka, port: 9092, targetPort: kafka }
