{{- if (.Values.tls.certManager).enabled }}
{{- $name := include "altair.name" . }}
{{- if and (.Values.externalAccess).enabled (not .Values.tls.extraHosts) }}
{{- range $id := untilStep 1 (int (add1 .Values.replicas)) 1 }}
{{- if not (include "altair.external" (list $ $id) | fromYaml).host }}
{{- fail (printf "cert-manager needs the external address of broker %d: set externalAccess.domain or externalAccess.hosts, or list the nodes' IP addresses in tls.extraHosts" $id) }}
{{- end }}
{{- end }}
{{- end }}
{{- $names := list }}
{{- $addresses := list }}
{{- range include "altair.certificateHosts" . | splitList "," }}
{{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $names = append $names . }}{{ end }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  secretName: {{ include "altair.tlsSecret" . | quote }}
  commonName: altair-broker
  dnsNames: {{ toJson $names }}
  ipAddresses: {{ toJson $addresses }}
  usages: [digital signature, server auth, client auth]
  privateKey: { algorithm: ECDSA, size: 256, encoding: PKCS8 }
  issuerRef: {{ .Values.tls.certManager.issuerRef | default (dict "name" $name) | toJson }}
{{- if not .Values.tls.certManager.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  ca: { secretName: {{ $name }}-issuer }
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-issuer
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  secretName: {{ $name }}-issuer
  isCA: true
  commonName: Altair cluster
  duration: 87600h
  # A new key would invalidate the CA certificate that clients have.
  privateKey: { algorithm: ECDSA, size: 256, rotationPolicy: Never }
  issuerRef: { name: {{ $name }}-self-signed }
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
  labels: {{- include "altair.labels" . | nindent 4 }}
spec:
  selfSigned: {}
{{- end }}
{{- end }}
