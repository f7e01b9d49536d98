"""The services of deploy/compose.yaml and the documented `docker run`, as processes. See containers.py."""

import re
import shlex
import socket
import struct
from pathlib import Path

import yaml
from containers import Container, documented, image, main, until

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


def single_node():
    (line,) = [line for line in documented("A single container") if line.startswith("docker run")]
    words = shlex.split(line)[2:-1]
    flags = {"-p": [], "-e": [], "-v": []}
    for flag, value in zip(words[::2], words[1::2]):
        flags[flag].append(value.split("=" if flag == "-e" else ":"))
    volumes = {mount_point: name for name, mount_point in flags["-v"]}
    node = Container("node", image("ENTRYPOINT") + image("CMD"), dict(flags["-e"]), volumes)
    until("the node is healthy", lambda: node.execute(image("HEALTHCHECK")))
    # Docker forwards a published port to the container's address.
    host, port = advertised(node.host, 9092)
    assert [socket.gethostbyname(host), str(port), "9092"] in flags["-p"], f"{host}:{port} is not published"
    assert all(published[0] == "127.0.0.1" for published in flags["-p"]), "the store has no users"


main(globals())
