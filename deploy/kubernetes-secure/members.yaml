apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tessaridb
spec:
  template:
    spec:
      containers:
        - name: tessaridb
          env:
            # Repeated here, because a variable can refer only to earlier ones.
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: TESSARIDB_TLS_CERT
              value: /etc/tessaridb/pki/$(POD_NAME).tessaridb-peers.pem
            - name: TESSARIDB_TLS_KEY
              value: /etc/tessaridb/pki/$(POD_NAME).tessaridb-peers.key
            # For commands that `kubectl exec` runs.
            - name: TESSARIDB_TLS_AUTHORITY
              value: /etc/tessaridb/pki/ca.pem
            - name: TESSARIDB_INITIAL_USER
              value: root
            - name: TESSARIDB_INITIAL_PASSWORD
              valueFrom:
                secretKeyRef: { name: tessaridb-owner, key: password }
          startupProbe:
            httpGet: { scheme: HTTPS }
          livenessProbe:
            httpGet: { scheme: HTTPS }
          readinessProbe:
            httpGet: { scheme: HTTPS }
