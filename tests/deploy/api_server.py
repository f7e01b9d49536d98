"""Applies the manifests to a real API server of Kubernetes, which starts no pods. See containers.py."""

import subprocess
from pathlib import Path

from containers import main, run, until

API_SERVER = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.92.0.1
    --service-cluster-ip-range=10.93.0.0/24 --tls-cert-file=pki/api.pem --tls-private-key-file=pki/api.key
    --service-account-issuer=test --service-account-key-file=pki/api.pem --service-account-signing-key-file=pki/api.key
    --token-auth-file=tokens"""
KUBECTL = "kubectl --server=https://localhost:6443 --certificate-authority=pki/ca.pem --token=test"


def change_the_tag():
    run("tessaridb certs pki --node api")
    Path("tokens").write_text("test,admin,1,system:masters\n")
    for command in [["etcd"], API_SERVER.split()]:
        with open(f"{command[0]}.log", "w") as log:
            subprocess.Popen(command, stdout=log, stderr=log)
    until("the API server is ready", lambda: run(f"{KUBECTL} get --raw /readyz"))
    for name in ["kubernetes", "kubernetes-secure"]:
        kubectl = f"{KUBECTL} --namespace={name}"
        run(f"{kubectl} create namespace {name}")
        run(f"{kubectl} apply -k deploy/{name}")
        run(f"{kubectl} apply -f deploy/kubernetes/clients")
        run(f"sed -i 's/newTag: .*/newTag: later-{name}/' deploy/kubernetes/kustomization.yaml")
        run(f"{kubectl} apply -k deploy/{name}")
        assert f"image: tessaridb:later-{name}" in run(f"{kubectl} get statefulset/tessaridb -o yaml")


main(globals())
