"""Takes the place of cert-manager: issues each Certificate of the namespace with openssl, as its fields describe it.

Like cert-manager, it issues a certificate again if the specification has changed.
"""

import base64
import json
import threading
import time
from pathlib import Path

from containers import run

USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}
issued = {}


def get(kind):
    return {item["metadata"]["name"]: item for item in json.loads(run(f"kubectl get {kind} -o json"))["items"]}


def issue(spec, issuer, secrets):
    directory = Path("issued", spec["secretName"])
    directory.mkdir(parents=True, exist_ok=True)
    if spec["privateKey"]["rotationPolicy"] == "Always" or not (directory / "tls.key").exists():
        run("openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out tls.key", cwd=directory)
    days = int(spec["duration"].removesuffix("h")) // 24
    command = f"openssl req -config /dev/null -x509 -key tls.key -out tls.crt -days {days}".split()
    command += ["-subj", f"/CN={spec['commonName']}"]
    command += ["-addext", f"basicConstraints=critical,CA:{str(spec.get('isCA', False)).upper()}"]
    names = [f"DNS:{name}" for name in spec.get("dnsNames", [])] + [f"IP:{ip}" for ip in spec.get("ipAddresses", [])]
    usages = [USAGES[usage] for usage in spec.get("usages", []) if usage in USAGES]
    for extension, items in [("subjectAltName", names), ("extendedKeyUsage", usages)]:
        if items:
            command += ["-addext", f"{extension}={','.join(items)}"]
    if "ca" in issuer:
        ca = secrets[issuer["ca"]["secretName"]]["data"]
        (directory / "ca.crt").write_bytes(base64.b64decode(ca["tls.crt"]))
        (directory / "ca.key").write_bytes(base64.b64decode(ca["tls.key"]))
        command += ["-CA", "ca.crt", "-CAkey", "ca.key"]
    run(command, cwd=directory)
    files = f"tls.crt,tls.key,ca.crt={'ca.crt' if 'ca' in issuer else 'tls.crt'}"
    create = f"kubectl create secret generic {spec['secretName']} --type=kubernetes.io/tls --from-file={files}"
    run(f"{create} --dry-run=client -o yaml | kubectl apply -f -", cwd=directory)


def reconcile():
    for name, certificate in get("certificates").items():
        spec = certificate["spec"]
        if issued.get(name) != spec:
            try:
                issue(spec, get("issuers")[spec["issuerRef"]["name"]]["spec"], get("secrets"))
                issued[name] = spec
            except KeyError as missing:
                print(f"{name} waits for {missing}", flush=True)


def renew(name):
    del issued[name]


def start(source):
    """`source` is the directory with cert-manager's source, whose definitions the API server then checks."""
    for kind in ["certificates", "issuers"]:
        run(f"kubectl create -f {source}/deploy/crds/cert-manager.io_{kind}.yaml")
    run("kubectl wait crd --all --for=condition=Established")

    def keep_reconciling():
        while True:
            reconcile()
            time.sleep(3)

    threading.Thread(target=keep_reconciling, daemon=True).start()
