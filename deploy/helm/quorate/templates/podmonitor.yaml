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
    {{- with .Values.podMonitor.topicsSecret }}
    - port: admin
      path: /metrics/topics
      scheme: https
      {{- with $.Values.podMonitor.topicsMatch }}
      params:
        match: [{{ quote . }}]
      {{- end }}
      basicAuth:
        username: {name: {{ quote . }}, key: username}
        password: {name: {{ quote . }}, key: password}
      tlsConfig:
        ca:
          secret: {name: {{ quote . }}, key: ca.pem}
        # Prometheus connects to the IP address of a pod, which no certificate has.
        serverName: {{ include "quorate.name" $ }}.{{ $.Release.Namespace }}.svc.{{ $.Values.clusterDomain }}
      # Under one job, both endpoints would write the same series `up`, which the alert rules read.
      relabelings:
        - {action: replace, targetLabel: job, replacement: quorate-topics}
    {{- end }}
{{- end }}
