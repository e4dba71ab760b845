# This file is generated from the Helm chart by cluster/kubernetes/generate. See docs/guides/kubernetes.md.
# Before you first apply it, run: kubectl create configmap txndb-founding --from-literal allowed=yes
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: txndb }
spec:
  maxUnavailable: 1 # This keeps a quorum during rollouts, and while hosts are drained.
  selector: { matchLabels: { app: txndb } }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: txndb
automountServiceAccountToken: false
---
apiVersion: v1
kind: Service
metadata: { name: txndb, labels: { app: txndb } }
spec:
  clusterIP: None # This gives each pod a name, such as txndb-0.txndb.
  publishNotReadyAddresses: true # Nodes must find each other before they serve.
  selector: { app: txndb }
  ports:
    - { name: sql, port: 7432 }
    - { name: rpc, port: 7433 }
    - { name: http, port: 7480 }
---
apiVersion: v1
kind: Service
metadata: { name: txndb-sql, labels: { app: txndb } }
spec: # Clients use this service, which leads only to nodes that serve.
  selector: { app: txndb }
  ports: [{ name: sql, port: 5432, targetPort: sql }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: txndb }
spec:
  serviceName: txndb
  replicas: 3
  podManagementPolicy: Parallel # After a full stop, no pod gets ready alone.
  # Kubernetes' own rollout ignores disruption budgets, and may stop a pod while another is down. Use `txndbctl roll`.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  selector: { matchLabels: { app: txndb } }
  template:
    metadata:
      labels: {"app":"txndb"}
    spec:
      serviceAccountName: txndb
      terminationGracePeriodSeconds: 35
      securityContext:
        runAsUser: 1000
        runAsNonRoot: true
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: { matchLabels: { app: txndb } }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { app: txndb } }
      containers:
        - name: txndb
          image: "txndb"
          imagePullPolicy: IfNotPresent
          env:
            - { name: HOST_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: TXNDB_URL, value: "txndb://%2Fdata:7432" } # Commands in the pod use the socket in /data.
            - name: HOLD_VERSION # `txndbctl roll` sets this, so that the rollout can be undone.
              valueFrom: { configMapKeyRef: { name: txndb-hold, key: version, optional: true } }
            - name: MAY_FOUND
              valueFrom: { configMapKeyRef: { name: txndb-founding, key: allowed, optional: true } }
          command: [sh, -c]
          args:
            - |
              join="--join txndb-0.txndb:7433,txndb-1.txndb:7433,txndb-2.txndb:7433"
              # The first pod may found the cluster only while the ConfigMap txndb-founding exists.
              [ "$HOSTNAME" != txndb-0 ] || [ -z "$MAY_FOUND" ] || join="$join --init"
              case $POD_IP in *:*) any='[::]' ;; *) any=0.0.0.0 ;; esac
              case $HOST_IP in *:*) HOST_IP="[$HOST_IP]" ;; esac
              exec txndb start --data /data --sql "$any:7432" --rpc "$any:7433" --http "$any:7480" \
                --advertise "$HOSTNAME.txndb:7433" --certs /certs --clock "auto,chronyd=$HOST_IP:323" $join \
                ${HOLD_VERSION:+--hold-version "$HOLD_VERSION"} "$@"
            - txndb
          ports:
            - { name: sql, containerPort: 7432 }
            - { name: rpc, containerPort: 7433 }
            - { name: http, containerPort: 7480 }
          lifecycle: { preStop: { exec: { command: [sleep, "5"] } } }
          readinessProbe: { httpGet: { path: /readyz, port: http }, periodSeconds: 2 }
          # Any answer will do for these two probes. A restart cures a frozen node, but not one that says 503.
          startupProbe:
            exec:
              command:
                - bash
                - -c
                - exec 3<>/dev/tcp/$POD_IP/7480 && printf 'GET /healthz HTTP/1.0\r\n\r\n' >&3 && read -r <&3
            timeoutSeconds: 5
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            exec:
              command:
                - bash
                - -c
                - exec 3<>/dev/tcp/$POD_IP/7480 && printf 'GET /healthz HTTP/1.0\r\n\r\n' >&3 && read -r <&3
            timeoutSeconds: 5
            periodSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 10
          resources: {"limits":{"memory":"4Gi"},"requests":{"cpu":"1","memory":"4Gi"}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
            - { name: certs, mountPath: /certs, readOnly: true }
      volumes:
        - { name: tmp, emptyDir: {} }
        - name: certs # Running nodes take up a renewed secret.
          secret: { secretName: txndb-certs, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 20Gi } }
