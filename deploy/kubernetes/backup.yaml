# Hourly backups to S3, of which two full ones are kept with all later ones (docs/runbooks/restoring.md). Like
# shoal.yaml, this file is tested against the schemas of Kubernetes, but has not run in a cluster yet.
#
#   shoal backup init s3://BUCKET/PREFIX
#   kubectl create secret generic shoal-backup --from-env-file=backup.env
#   kubectl apply -f deploy/kubernetes/backup.yaml
#
# backup.env sets REPOSITORY, SHOAL_URL, SHOAL_TOKEN and the AWS_* variables. Set `image` as in shoal.yaml.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: shoal-backup
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          securityContext: { runAsNonRoot: true, runAsUser: 10001, seccompProfile: { type: RuntimeDefault } }
          # Pruning is safe beside a backup, and must go on when backups fail.
          containers:
            - &container
              name: create
              image: shoal:0.3.0
              args: [backup, create, $(REPOSITORY)]
              envFrom: [{ secretRef: { name: shoal-backup } }]
              securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
            - <<: *container
              name: prune
              args: [backup, prune, $(REPOSITORY), --keep-full, "2"]
