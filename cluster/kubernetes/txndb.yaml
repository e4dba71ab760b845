# Three nodes. Build the image from cluster/compose/Dockerfile, push it to your registry, and name it in `image` below.
# The hosts need chronyd, with `bindcmdaddress 0.0.0.0` and `cmdallow` for the pods' network. If a pod cannot reach it,
# commits wait for the kernel's larger estimate of the clock's error. Give chronyd three time servers, and have it poll
# them often (`minpoll 2 maxpoll 3`): with its default interval, commits wait up to 0.1 s. See docs/guides/clocks.md. Then:
#   txndb cert ca && txndb cert node txndb-sql txndb-sql.default.svc txndb-0.txndb txndb-1.txndb txndb-2.txndb --out node-certs
#   kubectl create secret generic txndb-certs --from-file node-certs
#   kubectl apply -f cluster/kubernetes/txndb.yaml
#   kubectl exec -it txndb-0 -- txndb sql -e '\password'
#   kubectl exec txndb-0 -- txndb backup create /backups
# Pod 0 founds the cluster when pods 0 to 2 are all empty. A pod that loses its volume joins the others as a new member.
# It is not ready until the lost replicas are rebuilt. To shorten that, remove the old member with
# `txndb node decommission`.
# A restarted pod gets ready when the others can resolve its new address, which takes 30 seconds with a DNS cache.
# With more replicas, name them all in --join.
# Loopback is trusted, and with it port-forward and sidecar proxies: with a service mesh, give --hba.
# A cluster that runs without certificates cannot roll over to this: scale it to 0 first.
apiVersion: v1
kind: Service
metadata: { name: txndb, labels: { app: txndb } }
spec:
  clusterIP: None # a name for each pod: txndb-0.txndb
  publishNotReadyAddresses: true # nodes must find each other before they serve
  selector: { app: txndb }
  ports:
    - { name: sql, port: 7432 }
    - { name: rpc, port: 7433 }
    - { name: http, port: 7480 }
---
apiVersion: v1
kind: Service
metadata: { name: txndb-sql, labels: { app: txndb } }
spec: # for clients: only nodes that serve
  selector: { app: txndb }
  ports: [{ name: sql, port: 5432, targetPort: sql }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: txndb }
spec:
  maxUnavailable: 1 # a quorum stays
  selector: { matchLabels: { app: txndb } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: txndb-backups }
spec: # Any node may run a backup, so all mount it. Without such a storage class, remove the volume and back up to S3.
  accessModes: [ReadWriteMany]
  resources: { requests: { storage: 60Gi } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: txndb }
spec:
  serviceName: txndb
  replicas: 3
  podManagementPolicy: Parallel # after a full stop no pod gets ready alone
  selector: { matchLabels: { app: txndb } }
  template:
    metadata: { labels: { app: txndb } }
    spec:
      terminationGracePeriodSeconds: 30
      securityContext: { runAsUser: 1000, runAsNonRoot: true, fsGroup: 1000 }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: { topologyKey: kubernetes.io/hostname, labelSelector: { matchLabels: { app: txndb } } }
      containers:
        - name: txndb
          image: txndb
          imagePullPolicy: IfNotPresent
          env:
            - { name: HOST_IP, valueFrom: { fieldRef: { fieldPath: status.hostIP } } }
          command: [sh, -c]
          args:
            - |
              join="--join txndb-0.txndb:7433,txndb-1.txndb:7433,txndb-2.txndb:7433"
              [ "$HOSTNAME" != txndb-0 ] || join="$join --init"
              exec txndb start --data /data --sql 0.0.0.0:7432 --rpc 0.0.0.0:7433 --http 0.0.0.0:7480 \
                --advertise "$HOSTNAME.txndb:7433" --certs /certs --clock "auto,chronyd=$HOST_IP:323" $join
          ports:
            - { name: sql, containerPort: 7432 }
            - { name: rpc, containerPort: 7433 }
            - { name: http, containerPort: 7480 }
          readinessProbe: { httpGet: { path: /readyz, port: http }, periodSeconds: 2 }
          startupProbe: { tcpSocket: { port: rpc }, periodSeconds: 2, failureThreshold: 60 }
          livenessProbe: { tcpSocket: { port: rpc }, periodSeconds: 10, failureThreshold: 6 }
          resources:
            requests: { cpu: "1", memory: 4Gi }
            limits: { memory: 4Gi } # see Memory in cluster/README.md
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: backups, mountPath: /backups }
            - { name: certs, mountPath: /certs, readOnly: true }
      volumes:
        - name: backups
          persistentVolumeClaim: { claimName: txndb-backups }
        - name: certs # running nodes take up a renewed secret
          secret: { secretName: txndb-certs, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 20Gi } }
