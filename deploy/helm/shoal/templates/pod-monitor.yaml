{{- if .Values.podMonitor.enabled }}
{{- $secret := .Values.podMonitor.secretName | default (print .Release.Name "-metrics") | quote }}
# The job of deploy/prometheus/kubernetes.yml, for the Prometheus Operator.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ merge (include "shoal.labels" . | fromYaml) .Values.podMonitor.labels | toJson }}
spec:
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "shoal.nodeLabels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      authorization: { credentials: { name: {{ $secret }}, key: token } }
      tlsConfig:
        serverName: {{ .Release.Name }}
        ca: { secret: { name: {{ $secret }}, key: ca.pem } }
      relabelings:
        - { sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance }
{{- end }}
