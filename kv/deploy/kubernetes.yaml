# Three servers of raft-kv. The first start needs one more step: see README.md.
apiVersion: v1
kind: ConfigMap
metadata: {name: raft-kv}
data:
  # The data directory is below the root of the volume, which may contain lost+found.
  config.json: |
    {"object": {"total": 3, "cluster": "kv", "Servers": [
        {"mypid": 0, "url": "raft-kv-0.raft-kv-peers:4001",
         "info": {"clients": "0.0.0.0:6379", "metrics": "0.0.0.0:9101", "folder": "/var/lib/raft-kv/data"}},
        {"mypid": 1, "url": "raft-kv-1.raft-kv-peers:4001",
         "info": {"clients": "0.0.0.0:6379", "metrics": "0.0.0.0:9101", "folder": "/var/lib/raft-kv/data"}},
        {"mypid": 2, "url": "raft-kv-2.raft-kv-peers:4001",
         "info": {"clients": "0.0.0.0:6379", "metrics": "0.0.0.0:9101", "folder": "/var/lib/raft-kv/data"}}]}}
---
apiVersion: v1
kind: Service
metadata: {name: raft-kv-peers}
spec:
  clusterIP: None
  # The servers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: raft-kv}
  ports: [{name: peers, port: 4001}]
---
apiVersion: v1
kind: Service
metadata: {name: raft-kv}
spec:
  selector: {app: raft-kv}
  ports: [{name: clients, port: 6379}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: raft-kv}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: raft-kv}}
---
# The servers have no keys, and the clients have no passwords.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: raft-kv}
spec:
  podSelector: {matchLabels: {app: raft-kv}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: raft-kv}}}]
      ports: [{port: 4001}]
    - from: [{podSelector: {}}]
      ports: [{port: 6379}]
    - ports: [{port: 9101}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: raft-kv}
spec:
  serviceName: raft-kv-peers
  replicas: 3
  # No pod gets ready alone, so the default policy would never start the second one.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector: {matchLabels: {app: raft-kv}}
  template:
    metadata: {labels: {app: raft-kv}}
    spec:
      automountServiceAccountToken: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: raft-kv}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: raft-kv
          image: raft-kv:0.1.0
          command:
            - sh
            - -c
            - |
              [ "$BOOTSTRAP" = yes ] || set -- --join-only
              exec raft-kv --pid "${POD##*-}" --config /etc/raft-kv/config.json "$@"
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          envFrom:
            - configMapRef: {name: raft-kv-bootstrap, optional: true}
          ports:
            - {name: peers, containerPort: 4001}
            - {name: clients, containerPort: 6379}
            - {name: metrics, containerPort: 9101}
          # A rejoining server is ready only when it votes again. Updates and the disruption budget wait for that.
          readinessProbe:
            exec: {command: [raftctl, -d, /var/lib/raft-kv/data, ready, --timeout, 3s]}
            periodSeconds: 2
            timeoutSeconds: 5
          # This must not depend on a leader: restarts do not repair a lost majority.
          livenessProbe:
            httpGet: {path: /metrics, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          # A server verifies its whole data directory before it answers.
          startupProbe:
            httpGet: {path: /metrics, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/raft-kv, readOnly: true}
            - {name: data, mountPath: /var/lib/raft-kv}
      volumes:
        - {name: config, configMap: {name: raft-kv}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
