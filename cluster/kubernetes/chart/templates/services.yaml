apiVersion: v1
kind: Service
metadata: { name: {{ .Release.Name }}, labels: { app: {{ .Release.Name }} } }
spec:
  clusterIP: None # This gives each pod a name, such as {{ .Release.Name }}-0.{{ .Release.Name }}.
  publishNotReadyAddresses: true # Nodes must find each other before they serve.
  selector: { app: {{ .Release.Name }} }
  ports:
    - { name: sql, port: 7432 }
    - { name: rpc, port: 7433 }
    - { name: http, port: 7480 }
---
apiVersion: v1
kind: Service
metadata: { name: {{ .Release.Name }}-sql, labels: { app: {{ .Release.Name }} } }
spec: # Clients use this service, which leads only to nodes that serve.
  selector: { app: {{ .Release.Name }} }
  ports: [{ name: sql, port: 5432, targetPort: sql }]
