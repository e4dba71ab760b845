{{- define "txndb.securityContext" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "txndb.answers" -}}
exec:
  command:
    - bash
    - -c
    - exec 3<>/dev/tcp/$POD_IP/7480 && printf 'GET /healthz HTTP/1.0\r\n\r\n' >&3 && read -r <&3
timeoutSeconds: 5
{{- end }}
