{{- if .Values.backupVolume.enabled -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
  annotations: { helm.sh/resource-policy: keep }
spec: # Any node may run a backup, so all mount it.
  accessModes: [ReadWriteMany]
  storageClassName: {{ required "backupVolume.className must name a storage class that offers ReadWriteMany" .Values.backupVolume.className | quote }}
  resources: { requests: { storage: {{ .Values.backupVolume.size }} } }
{{- end }}
