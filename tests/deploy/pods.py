"""The documented steps for Kubernetes, with pods as processes. See containers.py.

kubectl renders the manifests and the secrets. `Cluster` does what the kubelet and the StatefulSet's controller would.
"""

import base64
import os
import re
import shlex
import shutil
from pathlib import Path

import yaml
from containers import Container, documented, image, main, run, until


class Cluster:
    def __init__(self, directory):
        """Follows the steps at the top of the directory's kustomization.yaml."""
        self.pods, self.deleted_claims = {}, set()
        steps = re.findall(r"^#   (.*\n)", Path(directory, "kustomization.yaml").read_text(), re.M)
        self.follow("".join(steps).replace("\\\n", "").splitlines())

    def follow(self, lines):
        assert lines
        for line in lines:
            if line.startswith("kubectl "):
                self.kubectl(shlex.split(line.split(" | ")[0])[1:])
            else:
                run(line)

    def kubectl(self, arguments):
        match arguments:
            case ["create", "secret", "generic", name, *_]:
                secret = yaml.safe_load(run(["kubectl", *arguments, "--dry-run=client", "-o", "yaml"]))
                assert "ca.key" not in secret["data"]
                Path(name).mkdir(exist_ok=True)
                for key, value in secret["data"].items():
                    Path("next").write_bytes(base64.b64decode(value))
                    Path("next").replace(Path(name, key))
            case ["apply", "-k", directory]:
                self.apply(directory)
            case ["apply", "-f", service]:
                assert yaml.safe_load(Path(service).read_text())["kind"] == "Service"
            case ["rollout", "status", "statefulset/tessaridb"]:
                self.until_ready(*self.pods)
            case ["rollout", "restart", "statefulset/tessaridb"]:
                for pod in sorted(self.pods, reverse=True):
                    self.kubectl(["delete", "pod", pod])
                    self.until_ready(pod)
            case ["exec", pod, "--", *command]:
                self.pods[pod].execute(command)
            case ["wait", pod, _, condition]:
                assert condition.endswith(f".exitCode}}={self.pods[pod.removeprefix('pod/')].status()}")
            case ["delete", "pvc", claim, *_]:
                assert Path(claim).is_dir()
                self.deleted_claims.add(claim)
            case ["delete", "pod", pod]:
                self.pods[pod].stop()
                self.start(pod)
            case _:
                raise NotImplementedError(arguments)

    def apply(self, directory):
        manifests = yaml.safe_load_all(run(["kubectl", "kustomize", directory]))
        (self.spec,) = [manifest["spec"] for manifest in manifests if manifest["kind"] == "StatefulSet"]
        (self.container,) = self.spec["template"]["spec"]["containers"]
        wanted = {f"tessaridb-{ordinal}" for ordinal in range(self.spec["replicas"])}
        for pod in self.pods.keys() - wanted:
            self.pods.pop(pod).stop()
        for pod in sorted(wanted - self.pods.keys()):
            self.start(pod)

    def start(self, pod):
        declared = self.spec["template"]["spec"]["volumes"]
        secrets = {volume["name"]: volume["secret"]["secretName"] for volume in declared}
        mounts = self.container["volumeMounts"]
        volumes = {mount["mountPath"]: secrets.get(mount["name"], f"{mount['name']}-{pod}") for mount in mounts}
        for claim in self.deleted_claims.intersection(volumes.values()):
            shutil.rmtree(claim)
            self.deleted_claims.remove(claim)
        variables = self.variables(pod)
        command = image("ENTRYPOINT") + [expand(argument, variables) for argument in self.container["args"]]
        self.pods[pod] = Container(f"{pod}.{self.spec['serviceName']}", command, variables, volumes)

    def variables(self, pod):
        variables = {}
        for source in self.container.get("envFrom", []):
            variables |= {key.name: key.read_text() for key in Path(source["secretRef"]["name"]).glob("*")}
        for variable in self.container["env"]:
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": field}}:
                    value = {"metadata.name": pod, "metadata.namespace": "shop"}.get(field, "")
                case {"secretKeyRef": {"name": secret, "key": key}}:
                    value = Path(secret, key).read_text()
                case _:
                    value = expand(variable["value"], variables)
            variables[variable["name"]] = value
        return variables

    def passes(self, pod, probe):
        request = self.container[probe]["httpGet"]
        (port,) = [port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"]]
        return self.pods[pod].passes(request["path"], port, request.get("scheme", "http").lower())

    def until_ready(self, *pods):
        until(f"{pods} are ready", lambda: all(self.passes(pod, "readinessProbe") for pod in pods))


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], text)


def lose_a_volume():
    cluster = Cluster("deploy/kubernetes")
    first, second, third = pods = cluster.pods
    pods[first].script("ALTER STORE MOVE RATE 1; DEFINE TOPIC IF NOT EXISTS events")
    # After each start, the first chunk of a copy does not wait for the move rate.
    for _ in range(12):
        pods[first].script(f"CREATE events = {{ text: '{os.urandom(450_000).hex()}' }}")

    def is_copying_or_done():
        is_ready = cluster.passes(third, "readinessProbe")
        members = pods[third].script("INFO FOR NODE")
        lacks_megabytes = re.search(r"bytes_left: \d{7}", members)
        if is_ready and lacks_megabytes:
            raise RuntimeError("the pod is ready without its data")
        # A new leader may send its log, which the move rate does not limit.
        return lacks_megabytes or members.count("'voting'") == 3

    cluster.follow(documented("Replace a volume"))
    for _ in range(2):
        until("a balancer may use the pod", lambda: pods[third].passes("/ready"))
        until("the pod copies", is_copying_or_done)
        cluster.until_ready(first, second)
        assert cluster.passes(third, "startupProbe") and cluster.passes(third, "livenessProbe")
        is_copying_or_done()
        cluster.kubectl(["delete", "pod", third])

    pods[first].script("ALTER STORE MOVE RATE NONE")
    cluster.until_ready(third)
    pods[second].stop()
    pods[first].script("CREATE events = { text: 'without the second' }")
    until("the second is missed", lambda: "unreachable" in pods[first].script("INFO FOR NODE"))
    cluster.until_ready(first, third)

    # A majority that returns is ready without the last pod.
    pods[third].stop()
    until("the first has no majority", lambda: not cluster.passes(first, "readinessProbe"))
    cluster.start(second)
    cluster.until_ready(first, second)
    for pod in pods:
        pods[pod].stop()
    for pod in pods:
        cluster.start(pod)
    cluster.until_ready(*pods)
    assert not pods[first].passes("/ready?insync"), "a misspelled probe passes"


def grow_and_shrink():
    cluster = Cluster("deploy/kubernetes")
    first = cluster.pods["tessaridb-0"]
    first.script("DEFINE TOPIC IF NOT EXISTS wide PARTITIONS 12 BY id; DEFINE TOPIC IF NOT EXISTS events")
    first.script("CREATE events = { text: 'kept' }")
    for heading, members in [("Add a pod", 4), ("Remove a pod", 3), ("Add a pod", 4)]:
        cluster.follow(documented(heading))
        assert len(cluster.pods) == members
        until(f"{members} members vote", lambda: first.script("INFO FOR NODE").count("'voting'") == members)
    assert "kept" in cluster.pods["tessaridb-3"].script("READ FROM events")


def secure_with_a_bucket():
    cluster = Cluster("deploy/kubernetes-secure")
    bucket = Path("bucket").absolute()
    *steps, statement = [line.replace("s3://name/prefix", bucket.as_uri()) for line in documented("Add a bucket")]
    cluster.follow(steps)
    # An operator would type the password.
    cluster.pods["tessaridb-0"].variables["TESSARIDB_PASSWORD"] = Path("tessaridb-owner/password").read_text()
    cluster.follow([f"{statement} --user root"])
    until("the bucket has objects", lambda: any(path.is_file() for path in bucket.rglob("*")))


main(globals())
