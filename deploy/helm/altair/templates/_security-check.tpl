{{- /* The security features that a broker enables, as a JSON array. The argument is a list of its configuration file
and its environment variables. A value that the chart cannot resolve, such as one from a Secret, counts as enabled. */}}
{{- define "altair.securityFeatures" -}}
{{- $entries := list }}
{{- range $section, $content := first . | fromYaml }}
{{- if kindIs "map" $content }}
{{- range $key, $value := $content }}{{ $entries = append $entries (list (print $section "." $key) $value) }}{{ end }}
{{- else }}{{ $entries = append $entries (list $section $content) }}
{{- end }}
{{- end }}
{{- range last . }}
{{- if hasPrefix "ALTAIR_" .name }}
{{- $entries = append $entries (list (trimPrefix "ALTAIR_" .name | replace "__" ".") (.value | default .valueFrom)) }}
{{- end }}
{{- end }}
{{- /* As in the broker, the last entry for a key wins. Helm reads an unquoted `off` as false. */}}
{{- $settings := dict }}
{{- range $entries }}
{{- $value := last . | default "" | toString | lower }}
{{- $_ := set $settings (first . | lower | replace "-" "_") (has $value (list "false" "off") | ternary "" $value) }}
{{- end }}
{{- $features := list }}
{{- with get $settings "tls.mode" }}
{{- $features = append $features "TLS" }}
{{- if ne . "both" }}{{ $features = append $features "the rejection of plaintext connections" }}{{ end }}
{{- end }}
{{- if get $settings "security.enabled" }}{{ $features = append $features "authentication" }}{{ end }}
{{- if pick $settings "encryption.keys" "encryption.keys_file" "encryption.keys_command" | values | compact }}
{{- $features = append $features "encryption at rest" }}
{{- end }}
{{- toJson $features }}
{{- end }}

{{- /* `helm upgrade` resets omitted values, and a template cannot distinguish an omitted value from an explicit false.
This check reads the existing ConfigMap, which older charts also create, and which remains while the StatefulSet is
deleted to expand the volumes. The argument is a list of the root context and the existing StatefulSet, if any. */}}
{{- define "altair.checkSecurityDowngrade" -}}
{{- $root := first . }}
{{- $name := include "altair.name" $root }}
{{- $namespace := $root.Release.Namespace }}
{{- if not $root.Values.allowSecurityDowngrade }}
{{- $config := dig "data" "altair.yaml" "" (lookup "v1" "ConfigMap" $namespace $name) }}
{{- $env := list }}
{{- range dig "spec" "template" "spec" "containers" list (last .) }}
{{- if eq .name "altair" }}{{ $env = .env }}{{ end }}
{{- end }}
{{- $lost := include "altair.securityFeatures" (list $config $env) | fromJsonArray }}
{{- range include "altair.securityFeatures" (list (include "altair.sharedConfig" $root) $root.Values.extraEnv) | fromJsonArray }}
{{- $lost = without $lost . }}
{{- end }}
{{- if has "TLS" $lost }}{{ $lost = without $lost "the rejection of plaintext connections" }}{{ end }}
{{- /* Disabling the NetworkPolicy is always explicit, and the operator may then lack the permission to read it. */}}
{{- $policy := $root.Values.networkPolicy | default dict }}
{{- if and $config (dig "enabled" true $policy) (not $policy.clients) }}
{{- range dig "spec" "ingress" list (lookup "networking.k8s.io/v1" "NetworkPolicy" $namespace $name) }}
{{- if and .ports .from }}{{ $lost = append $lost "networkPolicy.clients" }}{{ end }}
{{- end }}
{{- end }}
{{- with $lost }}
{{- fail (printf "this upgrade would turn off %s. Helm resets the values that you omit. To keep them, save them with this command and add `--values my-values.yaml` to the upgrade:\n\n  helm -n %s get values %s -o yaml > my-values.yaml\n\nIf the change is intended, set allowSecurityDowngrade=true for this upgrade only." (join ", " .) $namespace $root.Release.Name) }}
{{- end }}
{{- end }}
{{- end }}
