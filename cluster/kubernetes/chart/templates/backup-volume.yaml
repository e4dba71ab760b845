{{- if .Values.backupVolume.enabled -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
  annotations: { helm.sh/resource-policy: keep }
spec: # Any node may run a backup, so all mount it.
  accessModes: [ReadWriteMany]
  {{- with .Values.backupVolume.className }}
  storageClassName: {{ . | quote }}
  {{- end }}
  resources: { requests: { storage: {{ .Values.backupVolume.size }} } }
{{- end }}
