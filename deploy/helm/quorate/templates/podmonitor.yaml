{{- if .Values.podMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- merge (include "quorate.labels" . | fromYaml) (default dict .Values.podMonitor.labels) | toYaml | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
{{- end }}
