apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tessaridb
  labels:
    app.kubernetes.io/name: tessaridb
spec:
  serviceName: tessaridb-peers
  # To change this, follow docs/operate/deploy.md: a pod is not a member by itself.
  replicas: 3
  # A member is ready only with a majority, so all must start at the same time.
  podManagementPolicy: Parallel
  # Time for clients and leaderships to return to a restarted member before the next one stops.
  minReadySeconds: 15
  selector:
    matchLabels:
      app.kubernetes.io/name: tessaridb
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tessaridb
        app.kubernetes.io/component: member
    spec:
      automountServiceAccountToken: false
      # For preStop, and then for SIGTERM: the member hands over leadership (10 s at most), and answers requests.
      terminationGracePeriodSeconds: 75
      affinity:
        podAntiAffinity:
          # If two members ran on one machine, its loss would stop the store.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: tessaridb
                  app.kubernetes.io/component: member
      # The store survives the loss of a zone only if its members are in three. A cluster with fewer still runs them.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: tessaridb
              app.kubernetes.io/component: member
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: tessaridb
          image: tessaridb
          # Without --node-id: a member that lost its volume needs a new id. It then replicates the data again.
          args:
            - /var/lib/tessaridb/data
            - --serve=0.0.0.0:9080
            - --kafka=0.0.0.0:9092
            - --kafka-plain-names
            - --kafka-auto-create
            - --kafka-advertise=$(POD_NAME).tessaridb-peers.$(POD_NAMESPACE).svc:9092
            # For clients/outside.yaml. Replace localhost by the name of its load balancer.
            - --kafka=outside=0.0.0.0:9094
            - --kafka-advertise=outside=localhost:9094
            # The lease must expire before a Service or a load balancer gives up on a silent member.
            - --lease-ms=1200
            - --cluster-address=0.0.0.0:9180
            - --cluster-credential=/etc/tessaridb/pki/$(POD_NAME).tessaridb-peers.pem
            - --cluster-key=/etc/tessaridb/pki/$(POD_NAME).tessaridb-peers.key
            - --cluster-authority=/etc/tessaridb/pki/ca.pem
            - --cluster-members=tessaridb-0.tessaridb-peers:9180,tessaridb-1.tessaridb-peers:9180,tessaridb-2.tessaridb-peers:9180
            # As a variable, it would make each command of `kubectl exec` ask for the other cluster flags.
            - --rack=$(POD_ZONE)
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # Kubernetes 1.35 copies this label from the node. Where it is empty, use ALTER REPLICA .. RACK.
            - name: POD_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          envFrom:
            # For the backup: TESSARIDB_BUCKET, and credentials such as AWS_ACCESS_KEY_ID.
            - secretRef: { name: tessaridb-bucket, optional: true }
          # `kubectl describe pod` shows why a member has ended.
          terminationMessagePolicy: FallbackToLogsOnError
          ports:
            - name: http
              containerPort: 9080
            - name: kafka
              containerPort: 9092
            - name: outside
              containerPort: 9094
            - name: peers
              containerPort: 9180
          # A new member opens its ports only when the others have let it join.
          startupProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { path: /health, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Rolling updates and evictions wait for this probe, so it passes only once all its replicas are complete.
          readinessProbe:
            httpGet: { path: "/ready?in-sync", port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            preStop:
              # New connections go to other members before the ports close.
              exec:
                command: ["sleep", "5"]
          resources:
            # Requests and responses take up to --max-inflight-bytes (256 MiB) each. The rest is for the page cache.
            requests: { cpu: "1", memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/tessaridb
            - name: pki
              mountPath: /etc/tessaridb/pki
              readOnly: true
      volumes:
        - name: pki
          secret:
            secretName: tessaridb-peers
            defaultMode: 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
