# Build the image from cluster/compose/Dockerfile, push it to your registry, and name it here.
image: txndb
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# To lower this, run `txndbctl scale-down` first.
replicas: 3

# The secret with the files of `txndb cert node`. By default, it is the release's name with "-certs".
certificatesSecret: ""

# A secret whose entry `key` is the key file of encrypted data directories. It applies only to new volumes.
encryptionSecret: ""

# The value of --clock. $HOST_IP is the address of the pod's host.
clock: auto,chronyd=$HOST_IP:323

# Further arguments of `txndb start`, such as [--set, txndb.compatibility=postgres18].
extraArgs: []

# The variables of the nodes, such as the credentials for backups, in the form of a container's `env` and `envFrom`.
env: []
envFrom: []

zones:
  # What the scheduler does if it cannot spread the pods evenly over zones: ScheduleAnyway or DoNotSchedule.
  whenUnsatisfiable: ScheduleAnyway
  # Whether each node learns its host's region and zone, and so spreads replicas over zones. A cluster of more than
  # three nodes needs this to survive the loss of a zone. It grants the right to read Node objects.
  locality: true

draining:
  # How long a stopping pod keeps getting new connections, while Kubernetes removes it from the service.
  endpointSeconds: 5
  # How long it then waits for clients to close their connections. Set it above the lifetime of pooled connections.
  connectionWaitSeconds: 0

# A node takes three quarters of the memory limit as its budget.
resources:
  requests: { cpu: "1", memory: 4Gi }
  limits: { memory: 4Gi }

storage:
  size: 20Gi
  className: ""

# A volume at /backups, for those who do not back up to an object store. Any node may run a backup, so all mount it, and
# className must name a class that offers ReadWriteMany, such as one for NFS.
backupVolume:
  enabled: false
  size: 60Gi
  className: ""

# A cloud's workload identity needs annotations on the service account, or labels on the pods.
serviceAccountAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
