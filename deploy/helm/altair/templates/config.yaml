apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "altair.name" . }}
  labels: {{- include "altair.labels" . | nindent 4 }}
data:
  altair.yaml: |
    {{- include "altair.sharedConfig" . | nindent 4 }}
  {{- if (.Values.externalAccess).enabled }}
  {{- range $id := untilStep 1 (int (add1 .Values.replicas)) 1 }}
  {{- $broker := include "altair.external" (list $ $id) | fromYaml }}
  {{- /* External clients get the second Kafka listener, so that the first stays the same in a rolling update. */}}
  {{- $kafka := dict "addr" (include "altair.listenAddress" (list $ 9092) | trimAll "\"") "internal_addr" (include "altair.listenAddress" (list $ 9094) | trimAll "\"") "internal_advertise" $broker.kafka }}
  {{- $addresses := dict "kafka" $kafka "grpc" (dict "advertise" $broker.grpc) }}
  altair-{{ $id }}.yaml: |
    {{- mergeOverwrite $addresses (include "altair.sharedConfig" $ | fromYaml) | toYaml | nindent 4 }}
  {{- end }}
  {{- end }}
