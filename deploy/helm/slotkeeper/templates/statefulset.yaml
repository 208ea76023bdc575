{{- $name := include "slotkeeper.name" . }}
{{- $domain := include "slotkeeper.domain" . }}
{{- $scheme := include "slotkeeper.scheme" . }}
{{- $tls := ne .Values.tls.mode "off" }}
{{- $auth := ne .Values.auth.mode "off" }}
{{- $members := toString (int .Values.replicas) }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "metadata" "annotations" "slotkeeper/members" $members }}
{{- if ne $installed $members }}
{{- fail (printf "replicas must stay %s: adding or removing pods does not change the cluster's members" $installed) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "slotkeeper.labels" . | nindent 4 }}
  annotations:
    slotkeeper/members: {{ quote $members }}
spec:
  replicas: {{ $members }}
  serviceName: {{ $name }}-members
  # No server is ready before a majority runs.
  podManagementPolicy: Parallel
  # Gives DNS caches time to learn a restarted pod's address before the next pod stops.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "slotkeeper.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "slotkeeper.selector" . | nindent 8 }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        slotkeeper/config: {{ sha256sum .Values.config | quote }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: {{ not (empty .Values.workerNamespaces) }}
      # Service links would add variables that begin with SLOTKEEPER_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        {{- $user := dig "userId" 10001 .Values.AsMap }}
        {{- if ne (toString $user) "auto" }}
        runAsUser: {{ int64 $user }}
        runAsGroup: {{ int64 $user }}
        fsGroup: {{ int64 $user }}
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" (include "slotkeeper.selector" . | fromYaml)) }}
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 12 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $term | nindent 16 }}
            - weight: 50
              podAffinityTerm: {{- set $term "topologyKey" "topology.kubernetes.io/zone" | toYaml | nindent 16 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      containers:
        - name: server
          image: "{{ required "set image.repository to the image that you built from the Dockerfile" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [slotkeeper, server]
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          ports:
            - {name: api, containerPort: 7400}
            - {name: peer, containerPort: 7401}
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: SLOTKEEPER_CONFIG, value: "/etc/slotkeeper/config/$(POD).toml"}
            # Not the top of the volume, which may hold lost+found.
            - {name: SLOTKEEPER_DATA_DIR, value: /var/lib/slotkeeper/data}
            {{- $host := ternary "[::]" "0.0.0.0" (eq (dig "listenAddress" "" .Values.AsMap) "::") }}
            - {name: SLOTKEEPER_API_ADDR, value: "{{ $host }}:7400"}
            - {name: SLOTKEEPER_PEER_ADDR, value: "{{ $host }}:7401"}
            - {name: SLOTKEEPER_ADVERTISE_API_ADDR, value: "$(POD).{{ $domain }}:7400"}
            - {name: SLOTKEEPER_ADVERTISE_PEER_ADDR, value: "$(POD).{{ $domain }}:7401"}
            {{- with dig "store" "place" "" .Values.AsMap }}
            - {name: SLOTKEEPER_STORE, value: {{ quote . }}}
            {{- end }}
            {{- $size := dig "store" "size" "" .Values.AsMap }}
            {{- $room := include "slotkeeper.storeRoom" . | int64 }}
            {{- if or $size $room }}
            - {name: SLOTKEEPER_STORE_SIZE, value: {{ $size | default (printf "%dMiB" $room) | quote }}}
            {{- end }}
            # For commands that `kubectl exec` runs, as is SLOTKEEPER_TOKEN_FILE.
            - {name: SLOTKEEPER_SERVERS, value: {{ include "slotkeeper.servers" . | quote }}}
            - {name: SLOTKEEPER_AUTH, value: {{ quote .Values.auth.mode }}}
            {{- if $auth }}
            - {name: SLOTKEEPER_ADMIN_TOKEN_FILE, value: /etc/slotkeeper/admin/token}
            - {name: SLOTKEEPER_TOKEN_FILE, value: /etc/slotkeeper/admin/token}
            {{- if not (regexMatch "(?m)^\\s*audit_log\\s*=" .Values.config) }}
            - {name: SLOTKEEPER_AUDIT_LOG, value: "-"}
            {{- end }}
            {{- end }}
            {{- if $tls }}
            - {name: SLOTKEEPER_TLS_MODE, value: {{ .Values.tls.mode }}}
            - {name: SLOTKEEPER_TLS_CERT, value: /etc/slotkeeper/tls/tls.crt}
            - {name: SLOTKEEPER_TLS_KEY, value: /etc/slotkeeper/tls/tls.key}
            - {name: SLOTKEEPER_TLS_CA, value: /etc/slotkeeper/tls/ca.crt}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          startupProbe:
            httpGet: {path: /livez, port: api, scheme: {{ upper $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 300
          # Not /readyz: a restart does not bring back a quorum.
          livenessProbe:
            httpGet: {path: /livez, port: api, scheme: {{ upper $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: api, scheme: {{ upper $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/slotkeeper}
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/slotkeeper/config, readOnly: true}
            {{- if $auth }}
            - {name: admin, mountPath: /etc/slotkeeper/admin, readOnly: true}
            {{- end }}
            {{- if $tls }}
            - {name: tls, mountPath: /etc/slotkeeper/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: config, configMap: {name: {{ $name }}}}
        {{- if $auth }}
        # 288 is the mode 0440.
        - {name: admin, secret: {secretName: {{ include "slotkeeper.adminSecret" . | quote }}, defaultMode: 288}}
        {{- end }}
        {{- if $tls }}
        - {name: tls, secret: {secretName: {{ include "slotkeeper.tlsSecret" . | quote }}, defaultMode: 288}}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
