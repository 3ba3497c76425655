# Backs up pod 0 of __NAME__ every hour, and keeps the 24 latest backups.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: __NAME__-backups}
spec:
  # Choose a storage class that does not fail together with the servers' volumes. It needs space for 25 backups.
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 50Gi}}
---
apiVersion: batch/v1
kind: CronJob
# The alert rules match the end of this name.
metadata: {name: __NAME__-raft-backup}
spec:
  schedule: "17 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A pod that cannot start must not block the next backup. Raise this if a backup takes longer.
      activeDeadlineSeconds: 3000
      # Kubernetes may not delete a claim while a pod refers to it.
      ttlSecondsAfterFinished: 300
      template:
        # The pod must not have the label of the servers, or their Services would select it.
        metadata: {labels: {app: __NAME__-backup}}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          # `raftctl` needs the socket in the data directory, and only pods on one node can share that volume.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: __NAME__-0}}
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: backup
              image: __NAME__:0.1.0
              command: [__NAME__-backup, /backups, "24"]
              resources:
                requests: {cpu: 100m, memory: 128Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: data, mountPath: /var/lib/__NAME__, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - {name: data, persistentVolumeClaim: {claimName: data-__NAME__-0}}
            - {name: backups, persistentVolumeClaim: {claimName: __NAME__-backups}}
