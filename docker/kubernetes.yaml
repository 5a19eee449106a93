# Three replicated nodes on Kubernetes. README.md in this directory creates the two secrets.
apiVersion: v1
kind: Service
metadata:
  name: cortexdb
spec:
  selector: { app.kubernetes.io/name: cortexdb }
  ports:
    - { name: sql, port: 5432 }
    - { name: http, port: 8432 }
---
apiVersion: v1
kind: Service
metadata:
  name: cortexdb-nodes
spec:
  clusterIP: None
  # A node becomes ready only after it has reached the others.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: cortexdb }
  ports:
    - { name: cluster, port: 7400 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cortexdb
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: cortexdb }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cortexdb
spec:
  serviceName: cortexdb-nodes
  replicas: 3
  # A quorum must start together. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Other pods reach a new pod only once DNS caches have dropped its old address.
  minReadySeconds: 35
  selector:
    matchLabels: { app.kubernetes.io/name: cortexdb }
  template:
    metadata:
      labels: { app.kubernetes.io/name: cortexdb }
    spec:
      # A stopping node finishes its transactions and hands over its shards.
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: cortexdb }
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: cortexdb }
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      automountServiceAccountToken: false
      volumes:
        - name: certs
          secret: { secretName: cortexdb-certs, defaultMode: 0440 }
      containers:
        - name: node
          image: cortexdb
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          args:
            - node
            - --cluster-listen=0.0.0.0:7400
            - --advertise=$(CORTEX_NAME).cortexdb-nodes
            - --join=cortexdb-0.cortexdb-nodes,cortexdb-1.cortexdb-nodes,cortexdb-2.cortexdb-nodes
            - --http=0.0.0.0:8432
            # The root of a volume belongs to root, and can contain lost+found.
            - --data-dir=/var/lib/cortexdb/data
            - --cluster-ca=/etc/cortexdb-certs/ca.crt
            - --cluster-cert=/etc/cortexdb-certs/node.crt
            - --cluster-key=/etc/cortexdb-certs/node.key
            - --tls-cert=/etc/cortexdb-certs/node.crt
            - --tls-key=/etc/cortexdb-certs/node.key
          env:
            - name: CORTEX_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: CORTEX_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
          ports:
            - { name: sql, containerPort: 5432 }
            - { name: cluster, containerPort: 7400 }
            - { name: http, containerPort: 8432 }
          readinessProbe:
            httpGet: { path: /readiness, port: 8432 }
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { path: /liveness, port: 8432 }
            timeoutSeconds: 10
            failureThreshold: 12
          resources:
            requests: { cpu: "1", memory: 4Gi }
            limits: { memory: 4Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/cortexdb }
            - { name: certs, mountPath: /etc/cortexdb-certs, readOnly: true }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 50Gi }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: cortexdb-init
spec:
  # A job cannot be changed, so a finished one would reject the next image.
  ttlSecondsAfterFinished: 600
  template:
    spec:
      restartPolicy: OnFailure
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      automountServiceAccountToken: false
      volumes:
        - name: certs
          secret: { secretName: cortexdb-certs, defaultMode: 0440 }
      containers:
        - name: init
          image: cortexdb
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          args:
            - init
            - --connect=cortexdb-0.cortexdb-nodes
            - --replicas=3
            - --wait=600
            - --if-not-exists
            - --cluster-ca=/etc/cortexdb-certs/ca.crt
            - --cluster-cert=/etc/cortexdb-certs/node.crt
            - --cluster-key=/etc/cortexdb-certs/node.key
          env:
            - name: POSTGRES_PASSWORD
              valueFrom: { secretKeyRef: { name: cortexdb-password, key: password } }
          volumeMounts:
            - { name: certs, mountPath: /etc/cortexdb-certs, readOnly: true }
