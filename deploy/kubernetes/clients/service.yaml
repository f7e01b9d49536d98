# Bootstrap address. Kafka clients then get each member's own address (tessaridb-N.tessaridb-peers.NAMESPACE.svc),
# which reaches them within the cluster. outside.yaml is for all other clients.
apiVersion: v1
kind: Service
metadata:
  name: tessaridb
  labels:
    app.kubernetes.io/name: tessaridb
spec:
  # A token of POST /session is valid only on the member that issued it.
  sessionAffinity: ClientIP
  selector:
    app.kubernetes.io/name: tessaridb
    app.kubernetes.io/component: member
  ports:
    - name: kafka
      port: 9092
      targetPort: kafka
    - name: http
      port: 9080
      targetPort: http
