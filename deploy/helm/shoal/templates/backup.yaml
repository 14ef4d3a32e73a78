{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  replicas: 1
  # A repository has one writer, so the old pod must end before the new one starts.
  strategy: { type: Recreate }
  selector:
    matchLabels: {{- include "shoal.backupLabels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "shoal.backupLabels" . | nindent 8 }}
    spec:
      {{- include "shoal.backupPod" (list . "run" $backup.args) | nindent 6 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup-verify
  labels: {{- include "shoal.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.verify.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: {{- include "shoal.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup-verify
        spec:
          {{- include "shoal.backupPod" (list . "verify" $backup.verify.args) | nindent 10 }}
          restartPolicy: Never
          {{- if hasPrefix "/" $backup.repository }}
          # Most volumes can be mounted on only one machine at a time.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector:
                    matchLabels: {{- include "shoal.backupLabels" . | nindent 22 }}
          {{- end }}
{{- end }}
