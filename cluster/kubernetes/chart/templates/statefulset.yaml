{{- $name := .Release.Name }}
{{- $draining := .Values.draining }}
{{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if and $existing (gt (int $existing.spec.replicas) (int .Values.replicas)) }}
{{- fail (printf "the cluster has %v nodes, and removing pods could lose data: run `txndbctl scale-down` first" $existing.spec.replicas) }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: {{ $name }} }
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel # After a full stop, no pod gets ready alone.
  # Kubernetes' own rollout ignores disruption budgets, and may stop a pod while another is down. Use `txndbctl roll`.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  selector: { matchLabels: { app: {{ $name }} } }
  template:
    metadata:
      labels: {{ toJson (merge (dict "app" $name) .Values.podLabels) }}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ add $draining.endpointSeconds $draining.connectionWaitSeconds 30 }}
      securityContext:
        runAsUser: 1000
        runAsNonRoot: true
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: { matchLabels: { app: {{ $name }} } }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zones.whenUnsatisfiable }}
          labelSelector: { matchLabels: { app: {{ $name }} } }
      {{- if .Values.zones.locality }}
      initContainers:
        - name: locality
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command: [python, -c, {{ .Files.Get "read_locality.py" | quote }}]
          env: [{ name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }]
          resources: {{ toJson .Values.resources }} # A quota needs them, and they add nothing to the pod's share.
          {{- include "txndb.securityContext" . | nindent 10 }}
          volumeMounts:
            - { name: tmp, mountPath: /tmp }
            - { name: account, mountPath: /account, readOnly: true }
      {{- end }}
      containers:
        - name: txndb
          image: {{ .Values.image | quote }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          env:
            - { name: HOST_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: TXNDB_URL, value: "txndb://%2Fdata:7432" } # Commands in the pod use the socket in /data.
            - name: HOLD_VERSION # `txndbctl roll` sets this, so that the rollout can be undone.
              valueFrom: { configMapKeyRef: { name: {{ $name }}-hold, key: version, optional: true } }
            - name: MAY_FOUND
              valueFrom: { configMapKeyRef: { name: {{ $name }}-founding, key: allowed, optional: true } }
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with .Values.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          command: [sh, -c]
          args:
            - |
              join="--join {{ range $i := until (int .Values.replicas) }}{{ if $i }},{{ end }}{{ $name }}-{{ $i }}.{{ $name }}:7433{{ end }}"
              {{- if .Values.backupVolume.enabled }}
              # The first pod founds the cluster once, and records that on a volume that outlasts its own.
              [ "$HOSTNAME" != {{ $name }}-0 ] || [ -e /backups/.founded ] || join="$join --init --ready-file /backups/.founded"
              {{- else }}
              # The first pod may found the cluster only while the ConfigMap {{ $name }}-founding exists.
              [ "$HOSTNAME" != {{ $name }}-0 ] || [ -z "$MAY_FOUND" ] || join="$join --init"
              {{- end }}
              case $POD_IP in *:*) any='[::]' ;; *) any=0.0.0.0 ;; esac
              case $HOST_IP in *:*) HOST_IP="[$HOST_IP]" ;; esac
              exec txndb start --data /data --sql "$any:7432" --rpc "$any:7433" --http "$any:7480" \
                --advertise "$HOSTNAME.{{ $name }}:7433" --certs /certs --clock "{{ .Values.clock }}" $join \
                {{- if .Values.zones.locality }}
                `cat /tmp/locality` \
                {{- end }}
                {{- if .Values.encryptionSecret }}
                --encryption-key-file /encryption/key \
                {{- end }}
                {{- with $draining.connectionWaitSeconds }}
                --connection-wait-seconds {{ . }} \
                {{- end }}
                ${HOLD_VERSION:+--hold-version "$HOLD_VERSION"} "$@"
            - txndb
            {{- range .Values.extraArgs }}
            - {{ toString . | quote }}
            {{- end }}
          ports:
            - { name: sql, containerPort: 7432 }
            - { name: rpc, containerPort: 7433 }
            - { name: http, containerPort: 7480 }
          lifecycle: { preStop: { exec: { command: [sleep, "{{ $draining.endpointSeconds }}"] } } }
          readinessProbe: { httpGet: { path: /readyz, port: http }, periodSeconds: 2 }
          # Any answer will do for these two probes. A restart cures a frozen node, but not one that says 503.
          startupProbe:
            {{- include "txndb.answers" . | nindent 12 }}
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            {{- include "txndb.answers" . | nindent 12 }}
            periodSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 10
          resources: {{ toJson .Values.resources }}
          {{- include "txndb.securityContext" . | nindent 10 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            - { name: certs, mountPath: /certs, readOnly: true }
            {{- if .Values.backupVolume.enabled }}
            - { name: backups, mountPath: /backups }
            {{- end }}
            {{- if .Values.encryptionSecret }}
            - { name: encryption, mountPath: /encryption, readOnly: true }
            {{- end }}
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: certs # Running nodes take up a renewed secret.
          secret: { secretName: {{ .Values.certificatesSecret | default (printf "%s-certs" $name) }}, defaultMode: 0440 }
        {{- if .Values.backupVolume.enabled }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ $name }}-backups }
        {{- end }}
        {{- with .Values.encryptionSecret }}
        - name: encryption
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- if .Values.zones.locality }}
        - name: account
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 600 }
              - configMap: { name: kube-root-ca.crt }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
