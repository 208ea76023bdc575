{{/* A StatefulSet's name has at most 52 characters, because a label of its pods adds a hash. */}}
{{- define "slotkeeper.name" -}}
{{- $name := ternary .Release.Name (printf "%s-slotkeeper" .Release.Name) (contains "slotkeeper" .Release.Name) -}}
{{- if gt (len $name) 52 }}{{ fail (printf "the name %s has more than 52 characters; choose a shorter release name" $name) }}{{ end -}}
{{- $name -}}
{{- end }}

{{- define "slotkeeper.selector" -}}
app.kubernetes.io/name: slotkeeper
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "slotkeeper.labels" -}}
{{ include "slotkeeper.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The name of the Service for clients. */}}
{{- define "slotkeeper.host" -}}
{{ include "slotkeeper.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* Each pod has a stable name below this one. */}}
{{- define "slotkeeper.domain" -}}
{{ include "slotkeeper.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "slotkeeper.scheme" -}}
{{ ternary "http" "https" (eq .Values.tls.mode "off") }}
{{- end }}

{{- define "slotkeeper.servers" -}}
{{- range $ordinal := until (int .Values.replicas) -}}
{{ if $ordinal }},{{ end }}{{ include "slotkeeper.scheme" $ }}://{{ include "slotkeeper.name" $ }}-{{ $ordinal }}.{{ include "slotkeeper.domain" $ }}:7400
{{- end -}}
{{- end }}

{{- define "slotkeeper.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "slotkeeper.name" .)) }}
{{- end }}

{{- define "slotkeeper.adminSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-admin" (include "slotkeeper.name" .)) }}
{{- end }}

{{/*
The MiB of a replicated store that fits the volume; the rest is for the log, the history and the server's reserve of 2 GiB.
Empty if the store is elsewhere, or if `config` or `extraEnv` sets it up. With --reuse-values, `store` may be missing.
*/}}
{{- define "slotkeeper.storeRoom" -}}
{{- $isOurs := has (dig "store" "place" "" .Values.AsMap) (list "" "replicated") }}
{{- if regexMatch "(?m)^\\s*[\"']?store(_size)?[\"']?\\s*=" .Values.config }}{{ $isOurs = false }}{{ end }}
{{- range .Values.extraEnv }}
{{- if has .name (list "SLOTKEEPER_STORE" "SLOTKEEPER_STORE_SIZE") }}{{ $isOurs = false }}{{ end }}
{{- end }}
{{- $number := regexFind "^[0-9.]+" .Values.storage.size }}
{{- $units := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 }}
{{- $unit := get $units (trimPrefix $number .Values.storage.size) }}
{{- if and $isOurs $unit }}
{{- subf (divf (mulf $number $unit) 1048576) 2048 | mulf 0.75 | int64 | max 0 }}
{{- end }}
{{- end }}

{{/* The head of a generated Secret; takes (list $ NAME). Like the volumes, it outlasts `helm uninstall`. */}}
{{- define "slotkeeper.secret" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ index . 1 }}
  labels: {{- include "slotkeeper.labels" (index . 0) | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
{{- end }}
