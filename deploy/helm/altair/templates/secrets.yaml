{{- /* The Secrets outlive the release, like the volumes that store the password's hash. They are immutable so
that a tool that renders without `lookup` fails instead of replacing the credentials of a running cluster. */}}
{{- define "altair.generatedSecret" -}}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .name }}
  labels: {{- include "altair.labels" .root | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep }
immutable: true
data: {{- (lookup "v1" "Secret" .root.Release.Namespace .name).data | default .data | toYaml | nindent 2 }}
{{- end }}

{{- if and .Values.security.enabled (not .Values.security.secret) }}
{{- $data := dict "password" (randAlphaNum 32 | b64enc) }}
{{ include "altair.generatedSecret" (dict "root" . "name" (include "altair.adminSecret" .) "data" $data) }}
{{- end }}
{{- if include "altair.generatesCa" . }}
{{- $ca := genCAWithKey "Altair cluster" 3650 (genPrivateKey "ecdsa") }}
{{- $data := dict "ca.crt" (b64enc $ca.Cert) "ca.key" (b64enc $ca.Key) }}
{{ include "altair.generatedSecret" (dict "root" . "name" (include "altair.tlsSecret" .) "data" $data) }}
{{- end }}
