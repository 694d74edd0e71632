{{- /* Refuses values that the schema cannot check. This file creates no object. */ -}}
{{- $founders := int .Values.founders -}}
{{- $replicas := int .Values.replicas -}}

{{- if not (include "quorate.isFounded" .) -}}
  {{- if gt $founders $replicas -}}
    {{- fail (printf "%d founders need %d replicas; for a new cluster set founders=%d, for a running one founded=true"
          $founders $founders (max 1 $replicas)) -}}
  {{- end -}}
  {{- if and (eq $founders 1) (gt $replicas 1) -}}
    {{- fail "a single founder would found an empty cluster if it lost its volume; install one replica, and add the others when it is ready" -}}
  {{- end -}}
{{- end -}}

{{- if and .Values.podMonitor.topicsSecret (not .Values.podMonitor.enabled) -}}
  {{- fail "only the PodMonitor uses podMonitor.topicsSecret; set podMonitor.enabled=true" -}}
{{- end -}}

{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.name" .) -}}
{{- $founding := dig "metadata" "annotations" "quorate/founding" "" $installed -}}
{{- if and $founding (ne $founding (include "quorate.founding" .)) -}}
  {{- fail (printf "the cluster was founded with %s; keep these values, and change only replicas" $founding) -}}
{{- end -}}

{{- /* Only the claims show which nodes have existed, also after `kubectl scale`, a stop or a new installation. */ -}}
{{- $claimPrefix := printf "data-%s-" (include "quorate.name" .) -}}
{{- $last := $replicas -}}
{{- range $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace "" | dig "items" list -}}
  {{- if and (regexMatch (printf "^%s[0-9]+$" $claimPrefix) $claim.metadata.name) (not $claim.metadata.deletionTimestamp) -}}
    {{- $last = trimPrefix $claimPrefix $claim.metadata.name | atoi | max $last -}}
  {{- end -}}
{{- end -}}
{{- if and (gt $replicas 0) (gt $last $replicas) -}}
  {{- fail (printf "replicas=%d would leave node %d without a pod, although it may be a member; add --reuse-values, or set replicas=%d. To scale down, follow \"Add and remove nodes\" in docs/operating/kubernetes.md"
        $replicas $last $last) -}}
{{- end -}}

{{- $own := list "config" "node-id" "data-dir" "listen" "peer-listen" "admin-listen" "advertise" "peer-advertise"
      "initial-cluster" "initial-quorum" "join" "shards" "secret-file" "tls-names" "tls-cert" "tls-key" "zone" -}}
{{- range $name := keys (default dict .Values.settings) -}}
  {{- if has $name $own -}}
    {{- fail (printf "the chart sets %s itself; remove it from settings, and see values.yaml" $name) -}}
  {{- end -}}
{{- end -}}
