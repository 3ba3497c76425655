# Runs the example `sum` as an indexed Job of three pods.
apiVersion: v1
kind: Service
metadata:
  name: sum
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    job-name: sum
---
apiVersion: batch/v1
kind: Job
metadata:
  name: sum
spec:
  completionMode: Indexed
  completions: 3
  parallelism: 3  # all servers must run at the same time
  backoffLimit: 9  # counts the restarts of all containers, and one failure restarts all three
  template:
    spec:
      subdomain: sum
      # Keep this. A failed container then restarts at the same IP address, so the others find its port closed, fail within
      # seconds, and restart with it. With `Never`, the pod is replaced, and the old address stops answering. The others then
      # wait for the job's whole timeout, and the new pods can keep missing each other for minutes.
      restartPolicy: OnFailure
      containers:
        - name: sum
          image: sum:0.1.0  # your image
          env:
            - name: HOSTS
              value: sum-0.sum sum-1.sum sum-2.sum
            - name: PORT
              value: "4001"
            - name: CLUSTER
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/controller-uid']
