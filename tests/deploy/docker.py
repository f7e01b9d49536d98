"""The services of deploy/compose.yaml and the image's command, as processes. See containers.py."""

import re
import socket
import struct
from pathlib import Path

import yaml
from containers import Container, image, main, run, until

MEMBERS = ["one", "two", "three"]


def start(name, *more_arguments):
    with_defaults = re.sub(r"\$\{\w+:-(.*?)}", r"\1", Path("deploy/compose.yaml").read_text())
    service = yaml.safe_load(with_defaults)["services"][name]
    mounts = [mount.split(":") for mount in service.get("volumes", [])]
    command = [*service.get("entrypoint", image("ENTRYPOINT")), *service["command"], *more_arguments]
    return Container(name, command, service.get("environment", {}), {mount[1]: mount[0] for mount in mounts})


def up(names):
    assert start("certificates").status() == 0
    members = [start(name) for name in names]
    assert start("form").status() == 0, f"haproxy does not start with {names}"
    for member in members:
        until(f"{member.host} is healthy", lambda: member.execute(image("HEALTHCHECK")))
    return members


def down(members):
    for member in members:
        member.stop()


def down_and_up():
    one, two, three = up(MEMBERS)
    three.stop()
    until("three is missed", lambda: "unreachable" in one.script("INFO FOR NODE"))
    assert start("form").status() == 0
    one.script("DEFINE USER IF NOT EXISTS root ROLE owner PASSWORD 'a long password'")
    down([one, two])

    members = up(MEMBERS)
    assert start("form", "four=four:9180").status() == 1, "a new member needs a user"
    down(members)
    up(["two", "three"])


def advertised(host, port):
    """The first broker in a response to Metadata, version 1."""
    with socket.create_connection((host, port), timeout=60) as connection:
        connection.sendall(struct.pack(">ihhihi", 14, 3, 1, 0, 0, 0))
        response = connection.makefile("rb")
        *_, length = struct.unpack(">iiiih", response.read(18))
        return response.read(length).decode(), struct.unpack(">i", response.read(4))[0]


def added_flags():
    variables = {"TESSARIDB_DEFAULT_ARGUMENTS": " ".join(image("CMD"))}

    def container(host, arguments):
        return Container(host, image("ENTRYPOINT") + arguments.split(), variables, {"/var/lib/tessaridb": host})

    plain = container("plain", "--kafka-advertise published:1 --kafka-auto-create")
    run("tessaridb certs pki --node elsewhere")
    secure = container("secure", "--serve 0.0.0.0:8443 --tls-cert pki/elsewhere.pem --tls-key pki/elsewhere.key")
    for node in [plain, secure]:
        until("a verdict", lambda: node.process.poll() is not None or node.execute(image("HEALTHCHECK")))
        assert node.process.poll() is None
    assert advertised("plain", 9092) == ("published", 1)
    assert secure.passes("/ready", 8443, "https")
    assert container("empty", "health-check").status() == 1, "the nodes of other containers do not count"

    own = container("own", "./own-data --kafka 0.0.0.0:9093")
    until("the node serves", lambda: advertised("own", 9093))
    assert not own.passes("/ready"), "a PATH gets no defaults"
    until("a node without HTTP is healthy", lambda: own.execute(image("HEALTHCHECK")))

    variables["TESSARIDB_SERVE"] = "127.0.0.1:9080"
    local = container("local", "--kafka-partitions 3")
    until("the node is healthy", lambda: local.execute(image("HEALTHCHECK")))
    assert not local.passes("/health"), "the default has replaced the variable"


main(globals())
