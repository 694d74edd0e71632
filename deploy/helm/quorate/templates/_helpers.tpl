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
