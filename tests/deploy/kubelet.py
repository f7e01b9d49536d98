"""Takes the place of the scheduler, the kubelet and DNS: runs the API server's pods as processes. See containers.py."""

import base64
import os
import re
import threading
import time
import traceback
from pathlib import Path
from urllib.error import HTTPError

from api_server import objects, request
from containers import Container, addresses, image


def secret(name):
    return {key: base64.b64decode(value).decode() for key, value in request(f"secrets/{name}")["data"].items()}


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], text)


class Pod(Container):
    """One run of a pod's only container."""

    def __init__(self, manifest):
        self.metadata = manifest["metadata"]
        self.spec = manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.has_started = "startupProbe" not in self.container
        self.is_ready = False
        self.is_stopping = False
        self.reported = None
        variables = self.environment()
        command = (self.container.get("command") or image("ENTRYPOINT")) + self.container.get("args", [])
        host = ".".join(filter(None, [self.metadata["name"], self.spec.get("subdomain")]))
        super().__init__(host, [expand(word, variables) for word in command], variables, self.mount())

    def environment(self):
        variables = {}
        for source in self.container.get("envFrom", []):
            if source["secretRef"]["name"] in objects("secrets") or not source["secretRef"]["optional"]:
                variables |= secret(source["secretRef"]["name"])
        for variable in self.container.get("env", []):
            match variable.get("valueFrom"):
                case {"fieldRef": {"fieldPath": field}}:
                    value = self.metadata.get(field.removeprefix("metadata."), "")
                case {"secretKeyRef": {"name": name, "key": key}}:
                    value = secret(name)[key]
                case {"configMapKeyRef": {"name": name, "key": key}}:
                    value = objects("configmaps").get(name, {}).get("data", {}).get(key, "")
                case _:
                    value = expand(variable["value"], variables)
            variables[variable["name"]] = value
        return variables

    def mount(self):
        """Fills or updates the volumes, and returns the directory of each mount point."""
        volumes = {volume["name"]: volume for volume in self.spec.get("volumes", [])}
        directories = {}
        contents = {}
        for mount in self.container.get("volumeMounts", []):
            directory = Path("volumes", self.metadata["uid"], mount["name"])
            files = {}
            match volumes[mount["name"]]:
                case {"persistentVolumeClaim": {"claimName": name}}:
                    claim = request(f"persistentvolumeclaims/{name}/status", "PATCH", {"status": {"phase": "Bound"}})
                    directory = Path("volumes", claim["metadata"]["uid"])
                case {"secret": {"secretName": name, "items": items}}:
                    files = {item["path"]: secret(name)[item["key"]] for item in items}
                case {"secret": {"secretName": name}}:
                    files = secret(name)
                case {"configMap": {"name": name}}:
                    files = request(f"configmaps/{name}").get("data", {})
                    for removed in set(directory.glob("*")) - {directory / name for name in files}:
                        removed.unlink()
            assert "ca.key" not in files
            directory.mkdir(parents=True, exist_ok=True)
            directories[mount["mountPath"]] = os.path.abspath(directory)
            contents |= {directory / name: text for name, text in files.items()}
        for path, text in contents.items():
            for mount_point, directory in directories.items():
                text = text.replace(mount_point, directory)
            if not path.exists() or path.read_text() != text:
                path.write_text(text)
        return directories

    def probe(self, kind):
        if kind not in self.container:
            return True
        get = self.container[kind]["httpGet"]
        (port,) = [port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"]]
        headers = {header["name"]: header["value"] for header in get.get("httpHeaders", [])}
        return self.passes(get["path"], port, get["scheme"].lower(), headers)

    def report(self, exit_code):
        """Runs the probes, and updates the pod's status if it has changed."""
        self.has_started = self.has_started or self.probe("startupProbe")
        self.is_ready = exit_code is None and self.has_started and self.probe("readinessProbe")
        if self.reported == (self.is_ready, exit_code):
            return
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        container = {"name": self.container["name"], "ready": self.is_ready}
        status = {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": now}],
            "containerStatuses": [container],
        }
        if exit_code is not None:
            container["lastState"] = {"terminated": {"exitCode": exit_code}}
            if self.spec["restartPolicy"] == "Never":
                status["phase"] = "Failed" if exit_code else "Succeeded"
        request(f"pods/{self.metadata['name']}/status", "PATCH", {"status": status})
        self.reported = (self.is_ready, exit_code)


class Kubelet(threading.Thread):
    """Never restarts a container, so that a crash fails the test. To restart one, delete its pod."""

    def __init__(self):
        super().__init__(daemon=True)
        self.pods = {}
        # Pods whose names begin with one of these stay pending.
        self.unschedulable = ()

    def run(self):
        try:
            while True:
                for name, manifest in objects("pods").items():
                    try:
                        self.reconcile(name, manifest)
                    except HTTPError as error:
                        # A controller has changed the object, or has not created it yet.
                        assert error.code in (404, 409), error.read()
                self.publish_names()
                time.sleep(0.5)
        except Exception:
            traceback.print_exc()
            os._exit(1)

    def reconcile(self, name, manifest):
        pod = self.pods.get(name)
        if "deletionTimestamp" in manifest["metadata"]:
            if not pod or pod.process.poll() is not None:
                self.pods.pop(name, None)
                options = {"gracePeriodSeconds": 0, "preconditions": {"uid": manifest["metadata"]["uid"]}}
                request(f"pods/{name}", "DELETE", options)
            elif not pod.is_stopping:
                pod.is_stopping = True
                pod.is_ready = False
                pod.process.terminate()
        elif pod:
            pod.report(pod.process.poll())
            pod.mount()
        elif "nodeName" in manifest["spec"]:
            self.pods[name] = Pod(manifest)
        elif self.is_schedulable(name, manifest):
            request(f"pods/{name}/binding", "POST", {"metadata": {"name": name}, "target": {"name": "node"}})

    def is_schedulable(self, name, manifest):
        for volume in manifest["spec"].get("volumes", []):
            if claim := volume.get("persistentVolumeClaim"):
                if "deletionTimestamp" in request(f"persistentvolumeclaims/{claim['claimName']}")["metadata"]:
                    return False
        return not name.startswith(self.unschedulable)

    def publish_names(self):
        """A Service's name resolves to its first ready pod. `scorer` is the test itself."""
        hosts = {pod.host: addresses[pod.host] for pod in self.pods.values()}
        for name, service in objects("services").items():
            for pod in self.pods.values():
                if pod.is_ready and service["spec"]["selector"].items() <= pod.metadata["labels"].items():
                    hosts.setdefault(name, addresses[pod.host])
        lines = [f"{address} {host} {host}.shop.svc\n" for host, address in hosts.items()]
        # The file is overwritten in place, so that a lookup never finds it empty.
        with open("hosts", "r+") as file:
            file.write("".join(["127.0.0.1 localhost\n10.92.0.1 scorer\n", *lines]))
            file.truncate()
