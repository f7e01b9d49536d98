# Three members of one store. ../kubernetes-secure adds TLS for clients, and users.
#
# 1. Create certificates for the connections between members, with a certificate authority (CA) for this store only:
#
#   tessaridb certs pki --node tessaridb-0.tessaridb-peers tessaridb-1.tessaridb-peers tessaridb-2.tessaridb-peers
#   mv pki/ca.key SOMEWHERE-SAFE
#   kubectl create secret generic tessaridb-peers --from-file=pki
#
# 2. Start the members, and form the store:
#
#   kubectl apply -k deploy/kubernetes
#   kubectl rollout status statefulset/tessaridb
#   kubectl exec tessaridb-0 -- tessaridb form tessaridb_0=tessaridb-0.tessaridb-peers:9180 \
#       tessaridb_1=tessaridb-1.tessaridb-peers:9180 tessaridb_2=tessaridb-2.tessaridb-peers:9180
#
# 3. Only then, create the address for clients. A node on which a client declared anything can no longer join:
#
#   kubectl apply -f deploy/kubernetes/clients/service.yaml
#
# The image is built from deploy/Dockerfile. docs/operate/deploy.md says how to upgrade, grow, shrink and back up.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - peers.yaml
  - members.yaml
  - disruption.yaml
images:
  - name: tessaridb
    newTag: 0.1.0
