# For clients: the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7411, targetPort: client}
---
# Gives each pod a name. Nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quorate.name" . }}-nodes
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quorate.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorate.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 7411, targetPort: client}
    - {name: peer, port: 7412, targetPort: peer}
    - {name: admin, port: 7413, targetPort: admin}
