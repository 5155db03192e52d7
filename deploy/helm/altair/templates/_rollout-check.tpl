{{- /* With parallel pod management, a rolling update stops the last pod even if another one is down, and the
disruption budget does not apply. A release without any ready pod has no quorum to lose. The argument is a list of the
root context and the existing StatefulSet. */}}
{{- define "altair.checkPodsReady" -}}
{{- $root := first . }}
{{- $set := last . }}
{{- $ready := int $set.status.readyReplicas }}
{{- $isManual := eq (toString ($root.Values.updateStrategy).type) "OnDelete" }}
{{- if and (gt $ready 0) (lt $ready (int $set.spec.replicas)) (not $isManual) (not $root.Values.allowUnreadyUpgrade) }}
{{- range $id := untilStep 1 (int (min $set.spec.replicas $root.Values.replicas)) 1 }}
{{- $pod := printf "%s-%d" $set.metadata.name $id }}
{{- $isReady := false }}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $root.Release.Namespace $pod) }}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}
{{- end }}
{{- if not $isReady }}
{{- fail (printf "pod %s is not ready, so a rolling update could stop a second broker and lose the quorum. Wait for the pod. If this upgrade repairs it, set updateStrategy.type=OnDelete and delete that pod first. To skip this check, set allowUnreadyUpgrade=true." $pod) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
