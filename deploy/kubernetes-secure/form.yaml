apiVersion: batch/v1
kind: Job
metadata:
  name: tessaridb-form
spec:
  template:
    spec:
      containers:
        - name: form
          env:
            - name: TESSARIDB_TLS_AUTHORITY
              value: /etc/tessaridb/pki/ca.pem
            - name: TESSARIDB_INITIAL_USER
              value: root
            - name: TESSARIDB_INITIAL_PASSWORD
              valueFrom:
                secretKeyRef: { name: tessaridb-owner, key: password }
          volumeMounts:
            - name: authority
              mountPath: /etc/tessaridb/pki
              readOnly: true
      volumes:
        - name: authority
          secret:
            secretName: tessaridb-peers
            items:
              - { key: ca.pem, path: ca.pem }
