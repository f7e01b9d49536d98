# One address for Kafka clients outside the cluster. It may be public, so apply it only to a store with TLS and users.
# Put its name into `--kafka-advertise=outside=` in ../members.yaml, and into the certificates (`tessaridb certs --also`).
#
# A trial needs neither this file nor a name: kubectl port-forward tessaridb-0 9094
apiVersion: v1
kind: Service
metadata:
  name: tessaridb-outside
  labels:
    app.kubernetes.io/name: tessaridb
spec:
  type: LoadBalancer
  # Members see the address of each client. If the balancer is a proxy, turn on its PROXY protocol, and list its
  # addresses in --proxy-protocol-from.
  externalTrafficPolicy: Local
  selector:
    app.kubernetes.io/name: tessaridb
    app.kubernetes.io/component: member
  ports:
    - name: kafka
      port: 9094
      targetPort: outside
