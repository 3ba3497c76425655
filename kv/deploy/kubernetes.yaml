# Three servers of raft-kv. They need the ConfigMap and the Secret `raft-kv`, which README.md creates.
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
# The traffic of the clients is not encrypted, and the metrics need no password.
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
              exec raft-kv --pid "$INDEX" --config /etc/raft-kv/config.json \
                --secret-key /run/raft-kv/secret.key --password-file /run/raft-kv/password "$@"
          env:
            - name: INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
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
            # A container sees only its own key.
            - {name: secrets, subPathExpr: server-$(INDEX).key, mountPath: /run/raft-kv/secret.key, readOnly: true}
            - {name: secrets, subPath: password, mountPath: /run/raft-kv/password, readOnly: true}
            # The root of the volume belongs to root, and may contain lost+found. The server creates `data` below it.
            - {name: data, mountPath: /var/lib/raft-kv}
      volumes:
        - {name: config, configMap: {name: raft-kv}}
        # The mode is 440 in octal. The server reads the files as a member of `fsGroup`.
        - {name: secrets, secret: {secretName: raft-kv, defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
