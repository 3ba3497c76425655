# Three servers of __NAME__. They need a ConfigMap and two Secrets, as the chapter "Kubernetes" of the book explains.
apiVersion: v1
kind: Service
metadata: {name: __NAME__-peers}
spec:
  clusterIP: None
  # The servers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: __NAME__}
  ports: [{name: peers, port: 4001}]
---
apiVersion: v1
kind: Service
metadata: {name: __NAME__}
spec:
  selector: {app: __NAME__}
  ports: [{name: clients, port: __PORT__}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: __NAME__}
spec:
  maxUnavailable: 1
  selector: {matchLabels: {app: __NAME__}}
---
# Only pods of this namespace may be clients. Anyone may read the metrics.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: __NAME__}
spec:
  podSelector: {matchLabels: {app: __NAME__}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: __NAME__}}}]
      ports: [{port: 4001}]
    - from: [{podSelector: {}}]
      ports: [{port: __PORT__}]
    - ports: [{port: 9101}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: __NAME__}
spec:
  serviceName: __NAME__-peers
  replicas: 3
  # No pod gets ready alone, so the default policy would never start the second one.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector: {matchLabels: {app: __NAME__}}
  template:
    metadata: {labels: {app: __NAME__}}
    spec:
      automountServiceAccountToken: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {matchLabels: {app: __NAME__}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: __NAME__
          image: __NAME__:0.1.0
          workingDir: /run/__NAME__
          command:
            - sh
            - -c
            - |
              [ "$BOOTSTRAP" = yes ] || set -- --join-only
              exec __NAME__ --pid "$INDEX" --config /etc/__NAME__/config.json \
                --secret-key secret.key __OPTIONS__ "$@"
          env:
            - name: INDEX
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
          envFrom:
            - configMapRef: {name: __NAME__-bootstrap, optional: true}
          ports:
            - {name: peers, containerPort: 4001}
            - {name: clients, containerPort: __PORT__}
            - {name: metrics, containerPort: 9101}
          # A rejoining server is ready only when it votes again. Updates and the disruption budget wait for that.
          readinessProbe:
            exec: {command: [raftctl, -d, /var/lib/__NAME__/data, ready, --timeout, 3s]}
            periodSeconds: 2
            timeoutSeconds: 5
          # This must not depend on a leader: restarts do not repair a lost majority.
          livenessProbe:
            httpGet: {path: /live, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          # A server verifies its whole data directory before it answers.
          startupProbe:
            httpGet: {path: /live, port: metrics}
            periodSeconds: 2
            failureThreshold: 300
          resources:
            requests: {cpu: 500m, memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/__NAME__, readOnly: true}
            # A container sees only its own key.
            - {name: keys, subPathExpr: server-$(INDEX).key, mountPath: /run/__NAME__/secret.key, readOnly: true}
            # A mount without `subPath` follows its Secret, so the server finds a renewed certificate.
            - {name: clients, mountPath: /run/__NAME__/clients, readOnly: true}
            # The root of the volume belongs to root, and may contain lost+found. The server creates `data` below it.
            - {name: data, mountPath: /var/lib/__NAME__}
      volumes:
        - {name: config, configMap: {name: __NAME__}}
        # The mode is 440 in octal. The server reads the files as a member of `fsGroup`.
        - {name: keys, secret: {secretName: __NAME__-keys, defaultMode: 288}}
        - {name: clients, secret: {secretName: __NAME__-clients, defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
