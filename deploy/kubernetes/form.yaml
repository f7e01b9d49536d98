# Declares the members of the store. It can run again: members that are declared already stay as they are.
apiVersion: batch/v1
kind: Job
metadata:
  name: tessaridb-form
  labels:
    app.kubernetes.io/name: tessaridb
spec:
  backoffLimit: 10
  template:
    metadata:
      labels:
        app.kubernetes.io/name: tessaridb
        app.kubernetes.io/component: form
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: form
          image: tessaridb
          args:
            - form
            # Creating volumes and pulling images may take minutes.
            - --timeout-seconds=600
            - --at=tessaridb-0.tessaridb-peers:9080
            - tessaridb_0=tessaridb-0.tessaridb-peers:9180
            - tessaridb_1=tessaridb-1.tessaridb-peers:9180
            - tessaridb_2=tessaridb-2.tessaridb-peers:9180
          resources:
            requests: { cpu: 50m, memory: 32Mi }
            limits: { memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
