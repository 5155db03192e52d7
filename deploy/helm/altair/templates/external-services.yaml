{{- if (.Values.externalAccess).enabled }}
{{- $access := .Values.externalAccess }}
{{- $usedPorts := list }}
{{- range $id := untilStep 1 (int (add1 .Values.replicas)) 1 }}
{{- $pod := printf "%s-%d" (include "altair.name" $) $id }}
{{- $broker := include "altair.external" (list $ $id) | fromYaml }}
{{- range $broker.nodePorts }}
{{- if has . $usedPorts }}
{{- fail (printf "node port %v is needed twice: set externalAccess.kafkaNodePortBase and externalAccess.grpcNodePortBase at least %v apart" . $.Values.replicas) }}
{{- end }}
{{- $usedPorts = append $usedPorts . }}
{{- end }}
{{- $annotations := dict }}
{{- with $broker.dnsName }}{{ $annotations = dict "external-dns.alpha.kubernetes.io/hostname" . }}{{ end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $pod }}-external
  labels:
    {{- include "altair.labels" $ | nindent 4 }}
    app.kubernetes.io/component: external
  annotations: {{- mergeOverwrite $annotations ($access.annotations | default dict) | toYaml | nindent 4 }}
spec:
  type: {{ $access.type | default "NodePort" }}
  # A broker that is shutting down is not ready, but leads partitions until it has transferred them.
  publishNotReadyAddresses: true
  selector:
    {{- include "altair.labels" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - { name: grpc, port: 7400, targetPort: grpc{{ with $broker.nodePorts }}, nodePort: {{ .grpc }}{{ end }} }
    - { name: kafka, port: 9092, targetPort: kafka-external{{ with $broker.nodePorts }}, nodePort: {{ .kafka }}{{ end }} }
  {{- with $access.service }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end }}
{{- end }}
