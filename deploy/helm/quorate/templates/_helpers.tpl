{{/* The name of all objects. The label of a pod's revision adds 11 characters, and may have 63. */}}
{{- define "quorate.name" -}}
{{- $name := .Release.Name | replace "." "-" -}}
{{- if not (contains "quorate" $name) }}{{ $name = printf "%s-quorate" $name }}{{ end -}}
{{- $name | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The domain in which each pod has its name. */}}
{{- define "quorate.podDomain" -}}
{{ include "quorate.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The client addresses of all pods. Behind the one name of the service, a client cannot choose the leader. */}}
{{- define "quorate.clientAddresses" -}}
{{- $addresses := list -}}
{{- range $id := untilStep 1 (add1 .Values.replicas | int) 1 -}}
  {{- $addresses = append $addresses (printf "%s-%d.%s:7411" (include "quorate.name" $) $id (include "quorate.podDomain" $)) -}}
{{- end -}}
{{- join "," $addresses -}}
{{- end -}}

{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The value of a setting as a flag takes it. YAML reads on and off as booleans, and Helm all numbers as floats. */}}
{{- define "quorate.flagValue" -}}
{{- if kindIs "bool" . }}{{ ternary "on" "off" . }}
{{- else if kindIs "float64" . }}{{ int64 . }}
{{- else if kindIs "slice" . }}{{ join "," . }}
{{- else }}{{ . }}
{{- end -}}
{{- end -}}

{{/* What the data directories record of the founding. */}}
{{- define "quorate.founding" -}}
founders={{ .Values.founders }},shards={{ .Values.shards }},clusterDomain={{ .Values.clusterDomain }}
{{- end -}}

{{/* Not empty if the cluster has ever run. Without access to Kubernetes, only the value `founded` can say so. */}}
{{- define "quorate.isFounded" -}}
{{- $name := include "quorate.name" . -}}
{{- $readyPods := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "status" "readyReplicas" 0 | int -}}
{{- $firstNode := lookup "v1" "ConfigMap" .Release.Namespace $name | dig "data" "node1.toml" "" -}}
{{- if or .Values.founded (gt $readyPods 0) (contains "join = " $firstNode) }}yes{{ end -}}
{{- end -}}

{{/* The bytes in a quantity such as 2Gi or 1.5G. */}}
{{- define "quorate.bytes" -}}
{{- $text := toString . -}}
{{- $unit := regexFind "[kKMGT]i?$" $text -}}
{{- $units := dict "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- mulf (trimSuffix $unit $text) (get $units $unit | default 1) | int64 -}}
{{- end -}}

{{/* Not empty if Kubernetes reserves a pod's whole memory limit, and `settings` has no other limit. */}}
{{- define "quorate.usesReservedMemory" -}}
{{- $resources := default dict .Values.resources -}}
{{- $limit := get (default dict $resources.limits) "memory" -}}
{{- if and $limit (not (hasKey (default dict .Values.settings) "max-memory")) -}}
  {{- $request := get (default dict $resources.requests) "memory" | toString | default $limit -}}
  {{- if eq (include "quorate.bytes" $request) (include "quorate.bytes" $limit) }}yes{{ end -}}
{{- end -}}
{{- end -}}

{{/* What the pods of nodes and of backups have in common. */}}
{{- define "quorate.podSettings" -}}
automountServiceAccountToken: false
# For a service `quorate`, the links would be variables QUORATE_*, which a node takes for settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- with hasKey .Values "userId" | ternary .Values.userId 65532 }}
  runAsUser: {{ int64 . }}
  runAsGroup: {{ int64 . }}
  fsGroup: {{ int64 . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "priorityClassName" "tolerations" }}
{{- if $value }}
{{- dict $field $value | toYaml | nindent 0 }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "quorate.containerSecurity" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end -}}

{{- define "quorate.secretVolume" -}}
- name: secret
  secret:
    secretName: {{ required "set existingSecret to the name of your Secret" .Values.existingSecret | quote }}
    items: [{key: secret, path: secret}]
    defaultMode: 288 # 0440
{{- end -}}
