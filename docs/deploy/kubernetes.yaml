# Three servers in a StatefulSet.
#
# Each pod has a Service of its own, whose cluster IP stays the same when the pod is replaced. Do not use the usual headless
# Service instead. It resolves a name to the pod's own IP address, which changes with the pod, and many clusters cache the old
# address for 30 s. If a rolling update stops a peer in that time, the peer's last messages to the new pod are lost.
apiVersion: v1
kind: Service
metadata: {name: orders-0}
spec:
  selector: {statefulset.kubernetes.io/pod-name: orders-0}
  ports: [{port: 4001}]
  publishNotReadyAddresses: true  # peers must also reach a pod that starts or drains
---
apiVersion: v1
kind: Service
metadata: {name: orders-1}
spec:
  selector: {statefulset.kubernetes.io/pod-name: orders-1}
  ports: [{port: 4001}]
  publishNotReadyAddresses: true
---
apiVersion: v1
kind: Service
metadata: {name: orders-2}
spec:
  selector: {statefulset.kubernetes.io/pod-name: orders-2}
  ports: [{port: 4001}]
  publishNotReadyAddresses: true
---
apiVersion: v1
kind: ConfigMap
metadata: {name: orders}
data:
  config.json: |
    {"object": {"total": 3, "cluster": "orders", "Servers": [
        {"mypid": 0, "url": "orders-0:4001"},
        {"mypid": 1, "url": "orders-1:4001"},
        {"mypid": 2, "url": "orders-2:4001"}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: orders}
spec:
  serviceName: orders  # no Service needs to have this name
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec:
      terminationGracePeriodSeconds: 300  # enough for a full inbox of 4,096 messages that take 70 ms each
      containers:
        - name: orders
          image: orders:0.1.0  # your image
          command: ["sh", "-c", "exec node --pid ${HOSTNAME##*-} --config /etc/orders/config.json --stay --watch-config --listen '*:4001'"]
          # The delay lets the peers reach this pod before the next one stops. `minReadySeconds` is no substitute, because
          # Kubernetes 1.31 and 1.33 ignore that field with `podManagementPolicy: Parallel`.
          readinessProbe: {tcpSocket: {port: 4001}, initialDelaySeconds: 20}
          volumeMounts: [{name: config, mountPath: /etc/orders}]
      volumes: [{name: config, configMap: {name: orders}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: orders}
spec:
  maxUnavailable: 1  # `kubectl drain` must also stop only one pod at a time
  selector: {matchLabels: {app: orders}}

# To turn on TLS:
#
# 1. Put all secret keys into a Secret, and the public keys into the ConfigMap.
#
# 2. Add a volume `keys` from that Secret, with `defaultMode: 0400`. The mounted file belongs to root. If the server runs as another
#    user, keep that mode and also set `fsGroup`. Kubernetes then adds read permission for the server's group.
#
# 3. Pass `--secret-key /keys/server.key`, and add this to the container, beside the configuration's mount:
#
#      env: [{name: INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}]
#      volumeMounts: [{name: keys, mountPath: /keys/server.key, subPathExpr: server-$(INDEX).key}]
#
# Such a mount is never updated. So in a rotation, update the Secret and delete the pod before `keygen --retire`.
