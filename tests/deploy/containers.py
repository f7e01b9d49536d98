"""Runs the commands of containers as processes, each with its own network namespace, host name and volumes.

A script that uses this module runs in an empty directory, and in namespaces that end with it:

    unshare --map-root-user --mount --net --pid --fork --kill-child python3 SCRIPT SCENARIO DIRECTORY-WITH-PROGRAMS..
"""

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TIMEOUT = 180
addresses = {}


def run(command, **options):
    """The output of a list of arguments, or of a line for the shell. A failure fails the test."""
    shell = isinstance(command, str)
    done = subprocess.run(command, shell=shell, capture_output=True, text=True, timeout=TIMEOUT, **options)
    assert done.returncode == 0, f"{command}: status {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout


def until(what, attempt):
    """Repeats `attempt` until it returns a true value without an error."""
    deadline, last = time.monotonic() + TIMEOUT, None
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except (AssertionError, OSError) as error:
            last = error
        time.sleep(0.2)
    raise TimeoutError(f"{what}: {last}")


def image(instruction):
    """The list of arguments of an instruction in the Dockerfile."""
    return json.loads(re.search(rf"^{instruction} .*?(\[.*)", Path("deploy/Dockerfile").read_text(), re.M)[1])


def connect(host):
    """Gives a host its network namespace and its address, unless it has them."""
    if host in addresses:
        return
    number = len(addresses) + 2
    addresses[host] = f"10.92.0.{number}"
    run(f"""set -e
        ip netns add {host}
        ip link add name port{number} up master hub type veth peer name eth0 netns {host}
        ip -n {host} address add {addresses[host]}/24 dev eth0
        ip -n {host} link set eth0 up
        ip -n {host} link set lo up
        echo {addresses[host]} {host} >> hosts""")


class Container:
    """`volumes` maps each mount point to a directory, which takes its place in arguments and variables."""

    def __init__(self, host, command, variables, volumes):
        self.host, self.variables, self.volumes = host, variables, volumes
        connect(host)
        for directory in volumes.values():
            os.makedirs(directory, exist_ok=True)
        with open(f"{host}.log", "a") as log:
            self.process = subprocess.Popen(self.inside(command), stdout=log, stderr=log)

    def inside(self, command):
        words = [f"{name}={value}" for name, value in self.variables.items()] + command
        for mount_point, directory in self.volumes.items():
            words = [word.replace(mount_point, os.path.abspath(directory)) for word in words]
        return ["nsenter", f"--net=/run/netns/{self.host}", "env", *words]

    def execute(self, command):
        return run(self.inside(command))

    def script(self, script):
        """Runs TessariQL until it succeeds."""
        return until(script[:80], lambda: [run(self.inside(["tessaridb", "--at=localhost:9080"]), input=script)])[0]

    def passes(self, path, port=9080, scheme="http", headers=()):
        """Whether an HTTP probe succeeds. Like the kubelet, it verifies no certificate."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        request = urllib.request.Request(f"{scheme}://{self.host}:{port}{path}", headers=dict(headers))
        try:
            with urllib.request.urlopen(request, timeout=30, context=context):
                return True
        except OSError:
            return False

    def status(self):
        """Waits for the exit status."""
        return self.process.wait(TIMEOUT)

    def stop(self):
        self.process.terminate()
        self.status()


def main(scenarios):
    assert os.getpid() == 1, __doc__
    path = ":".join([*sys.argv[2:], os.environ["PATH"], "/usr/sbin"])
    os.environ.clear()
    os.environ.update(PATH=path, HOME=os.getcwd())
    shutil.copytree(ROOT / "deploy", "deploy")
    run("""set -e
        echo 127.0.0.1 localhost > hosts
        mount --bind hosts /etc/hosts
        mount -t tmpfs tmpfs /run
        ip link set lo up
        ip link add name hub address 02:00:00:00:00:01 up type bridge
        ip address add 10.92.0.1/24 dev hub""")
    try:
        scenarios[sys.argv[1]]()
    except Exception:
        print(run("tail -n 30 -v *.log || true"))
        raise
    for log in Path().glob("*.log"):
        assert "panicked at" not in log.read_text(), log.read_text()
