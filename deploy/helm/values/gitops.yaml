# For Argo CD and `helm template`: the chart generates no credentials, so every rendering is the same.
security: { enabled: true, secret: altair-password }
tls:
  certManager: { enabled: true }
networkPolicy:
  clients:
    - namespaceSelector: { matchLabels: { altair-client: "true" } }
podAnnotations: { cluster-autoscaler.kubernetes.io/safe-to-evict: "false" }
podLabels: { team: platform }
service:
  annotations: { service.kubernetes.io/topology-mode: Auto }
# Trusts the company's certificate authorities for webhooks.
extraEnv: [{ name: SSL_CERT_FILE, value: /etc/company/roots.pem }]
extraVolumes: [{ name: roots, configMap: { name: company-roots } }]
extraVolumeMounts: [{ name: roots, mountPath: /etc/company }]
