{{- $name := include "quorate.name" . -}}
{{- $host := printf "%s-$(QUORATE_NODE_ID).%s" $name (include "quorate.podDomain" .) -}}
{{- $any := ternary "[::]" "0.0.0.0" .Values.ipv6 -}}
{{- $service := printf "%s.%s" $name .Release.Namespace -}}
{{- $tlsNames := list $name $service (printf "%s.svc" $service) (printf "%s.svc.%s" $service .Values.clusterDomain) -}}
{{- $scrape := dict "prometheus.io/scrape" "true" "prometheus.io/port" "7413" -}}
{{- $selector := include "quorate.selector" . | fromYaml -}}
{{- $zoneLabel := ternary .Values.zoneLabel "topology.kubernetes.io/zone" (hasKey .Values "zoneLabel") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  # Pod N is node N.
  ordinals:
    start: 1
  # No node becomes ready alone.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  # Nothing here may depend on `replicas` or `founded`: a change of them must not restart a node.
  template:
    metadata:
      labels:
        {{- merge (dict) $selector (default dict .Values.podLabels) | toYaml | nindent 8 }}
      annotations:
        {{- merge (dict) (default dict .Values.podAnnotations) $scrape | toYaml | nindent 8 }}
    spec:
      {{- include "quorate.podSettings" . | nindent 6 }}
      containers:
        - name: quorate
          image: {{ required "set image to the image that you have built from the Dockerfile" .Values.image | quote }}
          command: [quorate-server]
          # The image sets some of these as variables, which would override a settings file.
          args:
            - --config=/etc/quorate/nodes/node$(QUORATE_NODE_ID).toml
            - --data-dir=/var/lib/quorate
            - --listen={{ $any }}:7411
            - --peer-listen={{ $any }}:7412
            - --admin-listen={{ $any }}:7413
            - --advertise={{ $host }}:7411
            - --peer-advertise={{ $host }}:7412
            - {{ concat $tlsNames (default list .Values.tlsNames) | join "," | printf "--tls-names=%s" | quote }}
            {{- if .Values.tlsSecret }}
            - --tls-cert=/etc/quorate/tls/tls.crt
            - --tls-key=/etc/quorate/tls/tls.key
            {{- end }}
            {{- if include "quorate.usesReservedMemory" . }}
            # Otherwise the node would refuse writes when other pods fill the machine.
            - --max-memory=$(MEMORY_LIMIT_BYTES)
            {{- end }}
            {{- range $setting, $value := .Values.settings }}
            - {{ printf "--%s=%s" $setting (include "quorate.flagValue" $value) | quote }}
            {{- end }}
          env:
            - name: QUORATE_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            {{- if and $zoneLabel (not .Values.zones) }}
            # Without the label, the variable is empty, and the node has no zone.
            - name: QUORATE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['{{ $zoneLabel }}']
            {{- end }}
            {{- if include "quorate.usesReservedMemory" . }}
            - name: MEMORY_LIMIT_BYTES
              valueFrom:
                resourceFieldRef:
                  resource: limits.memory
            {{- end }}
            # A variable, so that `kubectl exec POD -- quorate status` logs in too.
            - name: QUORATE_SECRET_FILE
              value: /etc/quorate/secret/secret
          ports:
            - {name: client, containerPort: 7411}
            - {name: peer, containerPort: 7412}
            - {name: admin, containerPort: 7413}
          # A pod is not ready before this probe has succeeded once, so an update waits until the node has caught up.
          # As a readiness probe, it would take a slow node from its clients. The limit is a day, because a restart
          # does not help a node that loads its data or waits for the others.
          startupProbe:
            httpGet: {port: admin, path: "/readyz?caught-up"}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 43200
          readinessProbe:
            httpGet: {port: admin, path: /readyz}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          livenessProbe:
            httpGet: {port: admin, path: /livez}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- include "quorate.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: nodes, mountPath: /etc/quorate/nodes, readOnly: true}
            - {name: secret, mountPath: /etc/quorate/secret, readOnly: true}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            {{- end }}
      volumes:
        - name: nodes
          configMap:
            name: {{ $name }}
        {{- include "quorate.secretVolume" . | nindent 8 }}
        {{- with .Values.tlsSecret }}
        - name: tls
          secret:
            secretName: {{ quote . }}
            defaultMode: 288 # 0440
        {{- end }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $selector) }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- dict "weight" 100 "podAffinityTerm" $term | list | toYaml | nindent 12 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "quorate.selector" . | nindent 14 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
