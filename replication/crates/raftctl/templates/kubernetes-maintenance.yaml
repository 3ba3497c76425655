# A pod in which `raftctl` can back up and restore the volume of server 2, while that server does not run.
apiVersion: v1
kind: Pod
metadata: {name: __NAME__-maintenance}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: maintenance
      image: __NAME__:0.1.0
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: config, mountPath: /etc/__NAME__, readOnly: true}
        - {name: data, mountPath: /var/lib/__NAME__}
  volumes:
    - {name: config, configMap: {name: __NAME__}}
    - {name: data, persistentVolumeClaim: {claimName: data-__NAME__-2}}
