apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: {{ .Release.Name }} }
spec:
  maxUnavailable: 1 # This keeps a quorum during rollouts, and while hosts are drained.
  selector: { matchLabels: { app: {{ .Release.Name }} } }
