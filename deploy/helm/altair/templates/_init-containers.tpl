{{- /* Issues the certificate in the pod, because the node's address is not known earlier. Only this container
mounts the CA's key. */}}
{{- define "altair.certificateContainer" -}}
- name: certificate
  {{- include "altair.image" . | nindent 2 }}
  args: [certs, create, --out, /run/altair, --host, "{{ include "altair.certificateHosts" . }},$(NODE_IP)"]
  env:
    - name: NODE_IP
      valueFrom: { fieldRef: { fieldPath: status.hostIP } }
  resources: {{- toYaml .Values.resources | nindent 4 }}
  {{- include "altair.containerSecurityContext" . | nindent 2 }}
  volumeMounts:
    - { name: generated, mountPath: /run/altair }
    - { name: ca, mountPath: /run/altair/ca.crt, subPath: ca.crt }
    - { name: ca, mountPath: /run/altair/ca.key, subPath: ca.key }
{{- end }}

{{- /* Only this container mounts the API token. The argument is a list of the root context and the path of the
configuration file. */}}
{{- define "altair.zoneContainer" -}}
{{- $root := first . -}}
- name: zone
  image: {{ $root.Values.rackAwareness.image | default "curlimages/curl:8.11.1" }}
  command: [sh, -c, {{ $root.Files.Get "files/read-zone.sh" | toJson }}, read-zone]
  args: ["$(NODE)", {{ $root.Values.rackAwareness.nodeLabel | default "topology.kubernetes.io/zone" | quote }}, {{ last . }}]
  env:
    - name: NODE
      valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
    - name: ALTAIR_NUMBER
      valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
  resources: {{- toYaml $root.Values.resources | nindent 4 }}
  {{- include "altair.containerSecurityContext" $root | nindent 2 }}
  volumeMounts:
    - { name: config, mountPath: /etc/altair }
    - { name: generated, mountPath: /run/altair }
    - { name: kubernetes-api, mountPath: /run/kubernetes }
{{- end }}
