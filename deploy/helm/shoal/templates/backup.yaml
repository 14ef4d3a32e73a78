{{- $backup := .Values.backup }}
{{- if $backup.enabled }}
{{- $repository := required "backup.repository is missing" $backup.repository }}
{{- /* `init` is suspended and run by hand, so that a wrong or emptied repository is an error. */}}
{{- range $command, $job := set (pick $backup "create" "prune" "verify") "init" (dict "schedule" "@yearly" "args" list) }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $.Release.Name }}-backup-{{ $command }}
  labels: {{- include "shoal.labels" $ | nindent 4 }}
spec:
  schedule: {{ quote $job.schedule }}
  suspend: {{ eq $command "init" }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        metadata:
          labels: {{- include "shoal.labels" $ | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "shoal.pod" $ | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: {{ $command }}
              {{- include "shoal.container" $ | nindent 14 }}
              args: {{ concat (list "backup" $command $repository) $job.args | toJson }}
              envFrom: [{ secretRef: { name: {{ $backup.secretName | default (print $.Release.Name "-backup") | quote }} } }]
              resources: {{ toJson $backup.resources }}
          {{- if hasPrefix "/" $repository }}
              volumeMounts: [{ name: backups, mountPath: /backups }]
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ required "a repository below /backups needs backup.existingClaim" $backup.existingClaim | quote }}
          {{- end }}
{{- end }}
{{- end }}
