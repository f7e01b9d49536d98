"""Kubernetes' real API server and controllers, with the namespace `shop`. See containers.py."""

import json
import os
import ssl
import subprocess
import urllib.request
from functools import cache
from pathlib import Path

from containers import run, until

API_SERVER = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=10.92.0.1
    --service-cluster-ip-range=10.93.0.0/24 --tls-cert-file=api/api.pem --tls-private-key-file=api/api.key
    --service-account-issuer=test --service-account-key-file=api/api.pem --service-account-signing-key-file=api/api.key
    --token-auth-file=api/tokens --disable-admission-plugins=ServiceAccount,PersistentVolumeClaimResize"""
CONTROLLERS = """kube-controller-manager --kubeconfig=api/config --leader-elect=false --secure-port=0
    --controllers=statefulset,deployment,replicaset,job,garbagecollector,pvc-protection,disruption"""


def spawn(command):
    words = command.split()
    with open(f"{words[0]}.log", "w") as log:
        subprocess.Popen(words, stdout=log, stderr=log)


def start():
    os.environ["KUBECONFIG"] = os.path.abspath("api/config")
    run("""set -e
        tessaridb certs api --node api
        kubectl config set-cluster test --server=https://localhost:6443 --certificate-authority=api/ca.pem
        kubectl config set-credentials test --token=test
        kubectl config set-context test --cluster=test --user=test --namespace=shop
        kubectl config use-context test""")
    Path("api/tokens").write_text("test,admin,1,system:masters\n")
    spawn("etcd")
    spawn(API_SERVER)
    until("the API server listens", lambda: request("pods"))
    until("the API server is ready", lambda: run("kubectl get --raw /readyz"))
    run("kubectl create namespace shop")
    run("kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted")
    spawn(CONTROLLERS)


@cache
def tls_context():
    return ssl.create_default_context(cafile="api/ca.pem")


def request(path, method="GET", body=None):
    """Calls the core API within the namespace."""
    kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
    call = urllib.request.Request(
        f"https://localhost:6443/api/v1/namespaces/shop/{path}",
        data=body and json.dumps(body).encode(),
        headers={"Authorization": "Bearer test", "Content-Type": kind},
        method=method,
    )
    with urllib.request.urlopen(call, timeout=60, context=tls_context()) as response:
        return json.load(response)


def objects(path):
    """The objects of a list, by name."""
    return {item["metadata"]["name"]: item for item in request(path)["items"]}
