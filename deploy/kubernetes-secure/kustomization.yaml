# Three members of one store, with TLS on all ports and the owner `root`. These steps are for a new store in the
# namespace `shop`. On a store that is formed already, run DEFINE USER first.
#
# 1. Create the certificates and the password. Clients need pki/ca.pem:
#
#   tessaridb certs pki --node tessaridb-0.tessaridb-peers tessaridb-1.tessaridb-peers tessaridb-2.tessaridb-peers \
#       --also tessaridb tessaridb.shop.svc '*.tessaridb-peers.shop.svc'
#   mv pki/ca.key SOMEWHERE-SAFE
#   kubectl create secret generic tessaridb-peers --from-file=pki
#   kubectl create secret generic tessaridb-owner --from-literal=password='a long password'
#
# 2. Start the members, and form the store:
#
#   kubectl apply -k deploy/kubernetes-secure
#   kubectl rollout status statefulset/tessaridb
#   kubectl exec tessaridb-0 -- tessaridb form tessaridb_0=tessaridb-0.tessaridb-peers:9180 \
#       tessaridb_1=tessaridb-1.tessaridb-peers:9180 tessaridb_2=tessaridb-2.tessaridb-peers:9180
#
# 3. Create the address for clients:
#
#   kubectl apply -f deploy/kubernetes/clients/service.yaml
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
patches:
  - path: members.yaml
