{{- $name := include "quorate.name" . -}}
{{- $domain := include "quorate.podDomain" . -}}
{{- $isFounded := include "quorate.isFounded" . -}}
{{- $founders := list -}}
{{- range $id := untilStep 1 (add1 .Values.founders | int) 1 -}}
  {{- $founders = append $founders (printf "%d=%s-%d.%s:7412" $id $name $id $domain) -}}
{{- end -}}
# The zone of each node, and what it does if its volume is empty. A change restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    quorate/founding: {{ include "quorate.founding" . | quote }}
data:
  {{- /* The spare files let `kubectl scale` add nodes, but not to a single node that could found again. */}}
  {{- $isAlone := and (not $isFounded) (eq (len $founders) 1) }}
  {{- range $id := untilStep 1 (ternary 1 (max .Values.replicas 9) $isAlone | add1 | int) 1 }}
  node{{ $id }}.toml: |
    {{- if le $id (len (default list $.Values.zones)) }}
    zone = {{ index $.Values.zones (sub $id 1) | quote }}
    {{- end }}
    {{- if and (not $isFounded) (le $id (len $founders)) }}
    initial-cluster = {{ join "," $founders | quote }}
    {{- if $isAlone }}
    initial-quorum = "majority"
    {{- end }}
    shards = {{ $.Values.shards }}
    {{- else }}
    {{- $members := list }}
    {{- range $other := without (list 1 2 3) $id }}
      {{- $members = append $members (printf "%s-%d.%s:7412" $name $other $domain) }}
    {{- end }}
    join = {{ join "," $members | quote }}
    {{- end }}
  {{- end }}
