"""Follows docs/operate/kubernetes.md with real Helm and real controllers, and pods as processes. See containers.py."""

import json
import os
import re
import shlex
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import api_server
import cert_manager
import containers
from api_server import objects
from chart import blocks, refused, values
from containers import main, run, until
from kubelet import Kubelet, secret

MEMBERS = ["tessaridb-0", "tessaridb-1", "tessaridb-2"]
UPGRADE = "helm upgrade tessaridb deploy/helm --reset-then-reuse-values"
# Longer than Helm waits.
containers.TIMEOUT = 360
kubelet = Kubelet()
pods = kubelet.pods


def delete_pods(*names):
    """Waits by UID. kubectl waits by name, and so for ever if a pod is replaced before its watch has begun."""

    def uids():
        return {pod["metadata"]["uid"] for name, pod in objects("pods").items() if name in names}

    old = uids()
    run(["kubectl", "delete", "pod", "--wait=false", *names])
    until("the pods are deleted", lambda: not old & uids())


def execute(script):
    for line in script.replace("\\\n", "").splitlines():
        print(line, flush=True)
        match shlex.split(line):
            case ["kubectl", "exec", pod, "--", *command]:
                pods[pod].execute(command)
            case ["kubectl", "delete", "pod", *names]:
                delete_pods(*names)
            case _:
                run(line.replace("s3://name/prefix", Path("bucket").absolute().as_uri()))


def follow(*headings):
    for heading in headings:
        execute(blocks(heading, "sh"))


def start_cluster():
    api_server.start()
    kubelet.start()


def until_ready(*names):
    until(f"{names} are ready", lambda: all(name in pods and pods[name].probe("readinessProbe") for name in names))


def script(statements, pod="tessaridb-0"):
    """Runs TessariQL, as the owner if the store has one."""
    variables = pods[pod].variables
    if "TESSARIDB_INITIAL_USER" in variables:
        variables.update(TESSARIDB_USER="root", TESSARIDB_PASSWORD=secret("tessaridb-owner")["password"])
    return pods[pod].script(statements)


def until_voting(count):
    until(f"{count} members vote", lambda: script("INFO FOR NODE").count("'voting'") == count)


def lose_a_volume():
    start_cluster()
    follow("Create the certificates", "Start an open store")
    first, second, third = MEMBERS
    pods[first].script("ALTER STORE MOVE RATE 1; DEFINE TOPIC IF NOT EXISTS events")
    # After each start, the first chunk of a copy does not wait for the move rate.
    for _ in range(12):
        pods[first].script(f"CREATE events = {{ text: '{os.urandom(450_000).hex()}' }}")

    def is_copying_or_done():
        is_ready = pods[third].probe("readinessProbe")
        members = pods[third].script("INFO FOR NODE")
        lacks_megabytes = re.search(r"bytes_left: \d{7}", members)
        if is_ready and lacks_megabytes:
            raise RuntimeError("the pod is ready without its data")
        # A new leader may send its log, which the move rate does not limit.
        return lacks_megabytes or members.count("'voting'") == 3

    follow("Replace a volume")
    for _ in range(2):
        until("a balancer may use the pod", lambda: third in pods and pods[third].passes("/ready"))
        until("the pod copies", is_copying_or_done)
        until_ready(first, second)
        assert pods[third].probe("startupProbe") and pods[third].probe("livenessProbe")
        is_copying_or_done()
        delete_pods(third)

    pods[first].script("ALTER STORE MOVE RATE NONE")
    until_ready(third)
    pods[second].stop()
    pods[first].script("CREATE events = { text: 'without the second' }")
    until("the second is missed", lambda: "unreachable" in pods[first].script("INFO FOR NODE"))
    until_ready(first, third)

    # A majority that returns is ready without the last pod.
    pods[third].stop()
    until("the first has no majority", lambda: not pods[first].probe("readinessProbe"))
    delete_pods(second)
    until_ready(first, second)
    run("helm uninstall tessaridb")
    until("the pods are gone", lambda: not objects("pods"))
    assert "data-tessaridb-1 exists" in refused("helm install tessaridb deploy/helm --set members=1")
    follow("Start an open store")
    assert "without the second" in pods[third].script("READ FROM events LAST 1")
    until_ready(*MEMBERS)
    assert not pods[first].passes("/ready?insync"), "a misspelled probe passes"


def grow_and_shrink():
    start_cluster()
    assert "no Secret tessaridb-peers" in refused(blocks("Start an open store", "sh"))
    follow("Create the certificates")

    # Before the store is formed, each node is ready as a store of its own. Clients must not reach it.
    kubelet.unschedulable = ("tessaridb-form",)
    run("helm install tessaridb deploy/helm")
    until_ready(*MEMBERS)
    assert not any(pods[name].probe("startupProbe") for name in MEMBERS)
    kubelet.unschedulable = ()
    until_voting(3)
    first_pods = [pods[name] for name in MEMBERS]

    script("DEFINE TOPIC IF NOT EXISTS wide PARTITIONS 12 BY id; DEFINE TOPIC IF NOT EXISTS events")
    script("CREATE events = { text: 'kept' }")
    assert "tessaridb-3.tessaridb-peers.pem" in refused(f"{UPGRADE} --set members=4")
    follow("Add a pod")
    until_voting(4)

    # The template refuses only for a ready pod. For any other, the hook does.
    run("kubectl wait pod/tessaridb-3 --for=condition=Ready --timeout=120s")
    for count in [0, 3]:
        assert "is still a member" in refused(f"{UPGRADE} --set members={count}")
    refused("helm rollback tessaridb 1")
    run("helm rollback tessaridb 2")
    pods["tessaridb-3"].stop()
    run("kubectl wait pod/tessaridb-3 --for=condition=Ready=false")
    refused(f"{UPGRADE} --set members=3")
    assert run("cat tessaridb-check-members-*.log").count("Run DROP REPLICA tessaridb_3") == 2
    # With TLS, the hook can't reach this store. A pending pod has no DNS name either.
    kubelet.unschedulable = ("tessaridb-3",)
    delete_pods("tessaridb-3")
    refused(f"{UPGRADE} --set members=3,tls.enabled=true")
    assert "may still be a member" in run("cat tessaridb-check-members-*.log")
    kubelet.unschedulable = ()
    until_ready("tessaridb-3")

    follow("Remove a pod")
    until_voting(3)
    assert "tessaridb-3" not in pods
    assert "keep storage.size=20Gi" in refused(f"{UPGRADE} --set storage.size=50Gi")
    follow("Enlarge the volumes", "Add a pod")
    until_voting(4)
    assert "kept" in script("READ FROM events", "tessaridb-3")
    assert first_pods == [pods[name] for name in MEMBERS], "a pod has restarted"

    run("kubectl delete job -l app.kubernetes.io/component=form --cascade=foreground")
    script("DROP REPLICA tessaridb_1")
    until_voting(3)
    assert pods["tessaridb-0"].probe("startupProbe"), "a dropped member keeps the others from starting"


def grow_from_one():
    """Also has a separate CA for clients, a size that Kubernetes rewrites, and a new image."""
    start_cluster()
    follow("Create the certificates")
    run("tessaridb certs clients --node all --also tessaridb.shop.svc '*.tessaridb-peers.shop.svc'")
    files = "tls.crt=clients/all.pem,tls.key=clients/all.key,ca.crt=clients/ca.pem"
    run(f"kubectl create secret generic clients --from-file={files}")
    settings = "members=1,tls.enabled=true,tls.secret=clients,storage.size=1024Gi"
    run(f"helm install tessaridb deploy/helm --wait --set {settings}")
    script("DEFINE TOPIC IF NOT EXISTS events; CREATE events = { text: 'kept' }")
    run(f"{UPGRADE} --wait --set members=3")
    until_voting(3)
    follow("Upgrade the pods")
    assert {pods[name].container["image"] for name in MEMBERS} == {"tessaridb:NEW"}
    assert "kept" in script("READ FROM events", "tessaridb-2")


def until_renewed(renew):
    """Calls `renew`, and waits until the members show other certificates. None may restart."""

    def shown(name):
        return ssl.get_server_certificate((containers.addresses[pods[name].host], 9080))

    before = {name: (pods[name], shown(name)) for name in MEMBERS}
    renew()
    for name, (pod, certificate) in before.items():
        until(f"{name} has a new certificate", lambda: shown(name) != certificate)
        assert pods[name] is pod


def certificates_from_cert_manager():
    start_cluster()
    cert_manager.start(sys.argv[-1])
    execute(blocks("Use cert-manager", "sh").replace("--wait", "--wait --set tls.enabled=true"))
    script("DEFINE TOPIC IF NOT EXISTS events; CREATE events = { text: 'kept' }")
    cert_manager.renew("tessaridb-ca")
    until_renewed(lambda: cert_manager.renew("tessaridb-peers"))
    until_renewed(lambda: execute(blocks("Add a pod", "sh").splitlines()[-1]))
    until_voting(4)
    assert "kept" in script("READ FROM events", "tessaridb-3")


def certificates_by_hand_and_then_from_cert_manager():
    start_cluster()
    cert_manager.start(sys.argv[-1])
    follow("Create the certificates", "Start a store with TLS and users")
    until_renewed(lambda: follow("Renew the certificates"))
    assert "trust another CA" in refused(f"{UPGRADE} --set certManager.enabled=true")
    run("tessaridb certs other --node all")
    files = "tls.crt=other/all.pem,tls.key=other/all.key,ca.crt=other/ca.pem"
    run(f"kubectl create secret generic other --from-file={files}")
    assert "keep the CA" in refused(f"{UPGRADE} --set peersTlsSecret=other,peersCaSecret=other")
    follow("Hand an existing CA to cert-manager")
    until_voting(3)
    assert "keep certManager.caSecret" in refused(f"{UPGRADE} --set certManager.caSecret=")


def recover_from_a_lost_majority():
    start_cluster()
    follow("Create the certificates", "Start an open store")
    script("DEFINE TOPIC IF NOT EXISTS events; CREATE events = { text: 'kept' }")
    follow("Hold members stopped")
    until_ready(*MEMBERS)
    run("kubectl delete pvc data-tessaridb-0 data-tessaridb-1 --wait=false")
    delete_pods("tessaridb-0", "tessaridb-1")
    until("no majority is left", lambda: not pods["tessaridb-2"].probe("readinessProbe"))
    follow("Recover from a lost majority")
    until_voting(3)
    for name in MEMBERS:
        assert "kept" in script("READ FROM events", name)


class Scorer(BaseHTTPRequestHandler):
    events = []

    def do_POST(self):
        self.events.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(204)
        self.end_headers()


def secure_with_a_bucket():
    start_cluster()
    follow("Create the certificates", "Start a store with TLS and users", "Add a bucket")
    assert not pods["tessaridb-1"].passes("/metrics", scheme="https"), "the store is open"
    until("the bucket has objects", lambda: any(path.is_file() for path in Path("bucket").rglob("*")))

    threading.Thread(target=HTTPServer(("10.92.0.1", 8080), Scorer).serve_forever, daemon=True).start()
    script("DEFINE TOPIC IF NOT EXISTS payments; CREATE payments = { amount: 12 }")
    script("DEFINE USER IF NOT EXISTS fraud ON main.main ROLE editor PASSWORD 'another-password'")
    user = "--from-literal=username=fraud --from-literal=password=another-password"
    run(f"kubectl create secret generic fraud-user {user}")
    run(f"{UPGRADE} --wait {values('Run connectors')}")
    assert until("the handler gets the record", lambda: Scorer.events)[0]["data"]["value"] == {"amount": 12}


def operators():
    """The API server checks the objects against the definitions of KEDA and the Prometheus Operator."""
    start_cluster()
    kubelet.unschedulable = (*MEMBERS, "tessaridb-form", "tessaridb-connect")
    # The last two arguments are the sources of these projects.
    keda, prometheus = sys.argv[-2:]
    for kind in ["scaledobjects", "triggerauthentications"]:
        run(f"kubectl create -f {keda}/config/crd/bases/keda.sh_{kind}.yaml")
    for kind in ["podmonitors", "prometheusrules"]:
        run(f"kubectl create -f {prometheus}/example/prometheus-operator-crd/monitoring.coreos.com_{kind}.yaml")
    run("kubectl wait crd --all --for=condition=Established")
    follow("Create the certificates")
    examples = values("Let outside clients connect", "Run connectors", "Scale with KEDA")
    execute(blocks("Start a store with TLS and users", "sh").replace("--wait", examples))
    follow("Monitor the store")
    kinds = "podmonitors,prometheusrules,scaledobjects,triggerauthentications"
    assert len(run(f"kubectl get {kinds} -o name").split()) == 5

    # Only an explicit value turns TLS or the owner off.
    assert "tls.allowDisabling" in refused("helm upgrade tessaridb deploy/helm --set image.tag=later")
    assert "auth.allowDisabling" in refused("helm upgrade tessaridb deploy/helm --set tls.allowDisabling=true")
    run("helm upgrade tessaridb deploy/helm --dry-run=server --set tls.allowDisabling=true,auth.allowDisabling=true")
    # The store is down, so it can't say whether a pod may go.
    refused(f"{UPGRADE} --set members=1")
    assert "may still be a member" in run("cat tessaridb-check-members-*.log")

    # An upgrade leaves the number of pods to KEDA. It also works while the store is down.
    run("kubectl scale deployment/tessaridb-connect-orders --replicas=5")
    run(f"{UPGRADE} --set image.tag=later,connectors.fraud=null")
    assert run("kubectl get deployments -o 'jsonpath={.items[*].spec.replicas}'") == "5"


main(globals())
