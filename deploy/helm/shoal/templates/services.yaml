apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  selector: {{- include "shoal.nodeLabels" . | nindent 4 }}
  ports:
    - { name: quic, port: 7400, protocol: UDP }
    - { name: https, port: 7400, protocol: TCP }
---
# Gives each pod a DNS name, also before it is ready: a node becomes ready only after the others
# have found it.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-ring
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "shoal.nodeLabels" . | nindent 4 }}
  ports:
    - { name: quic, port: 7400, protocol: UDP }
