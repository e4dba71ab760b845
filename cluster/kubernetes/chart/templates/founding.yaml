{{- if and .Release.IsInstall (not .Values.backupVolume.enabled) -}}
# While this exists, the first pod founds a cluster if it has no data and finds none. The first upgrade deletes it.
apiVersion: v1
kind: ConfigMap
metadata: { name: {{ .Release.Name }}-founding }
data: { allowed: "yes" }
{{- end }}
