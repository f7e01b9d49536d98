"""Builds the image from RELEASE_ARCHIVE and from the source, and runs it alone and with Compose.

The engine may be a developer's own. So images, containers and volumes get a new name, and are removed afterwards.
"""

import os
import re
import time
import uuid
from contextlib import contextmanager

import pytest
from confluent_kafka import Consumer, Producer
from recipes import ROOT, blocks, run, run_example

NAME = f"tessaridb-test-{uuid.uuid4().hex[:8]}"
IMAGE = f"{NAME}:archive"
PASSWORD = "a long password"
LOCAL = {"bootstrap.servers": "localhost:9092"}


def renamed(text):
    return re.sub(r"tessaridb:\d+\.\d+\.\d+", IMAGE, text)


BUILD, START = renamed(blocks("A single container", "operate/deploy.md")[0]).split("\n", 1)


@pytest.fixture(scope="module", autouse=True)
def release(tmp_path_factory):
    """The unpacked archive, whose image is built."""
    directory = tmp_path_factory.mktemp("release")
    run('tar --strip-components=1 -xzf "$RELEASE_ARCHIVE"', directory)
    compose = directory / "deploy/compose.yaml"
    compose.write_text(renamed(compose.read_text()))
    run(BUILD, directory)
    yield directory
    run(f"docker rmi {IMAGE}; rm -r {directory}")


def until(what, condition):
    deadline = time.monotonic() + 180
    while not condition():
        assert time.monotonic() < deadline, what
        time.sleep(1)


def wait_for_health(container, status="healthy"):
    inspect = "docker inspect --format '{{.State.Health.Status}}' " + container
    until(f"{container} is {status}", lambda: run(inspect) == status)


@contextmanager
def running(command):
    """The healthy container of a `docker run`."""
    container = run(command.replace("docker run", "docker run --detach"))
    try:
        wait_for_health(container)
        yield container
    finally:
        print(run(f"docker logs --tail 30 {container} 2>&1; docker rm --force --volumes {container}"))


def produce(settings, values):
    producer = Producer({**settings, "enable.idempotence": True})
    errors = []
    for value in values:
        producer.produce("orders.v1", str(value), on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0 and not any(errors), errors


def assert_stored(settings, values):
    consumer = Consumer({**settings, "group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders.v1"])
    received = []

    def has_all():
        received.extend(int(record.value()) for record in consumer.consume(1000, 1) if not record.error())
        return len(received) >= len(values)

    until("all records arrive", has_all)
    consumer.close()
    assert sorted(received) == list(values)


def test_the_archive_needs_no_compiler_and_keeps_its_commit(release):
    assert not re.search("cargo|rust:", (release / "deploy/Dockerfile").read_text())
    assert run(f"docker run --rm {IMAGE} --version") == run("bin/tessaridb --version", release)


def test_a_build_from_the_source_knows_its_commit(tmp_path):
    run(f"git clone --depth 1 file://{ROOT} . && cp {ROOT}/deploy/Dockerfile* deploy", tmp_path)
    image = f"{NAME}:source"
    run(BUILD.replace(IMAGE, image), tmp_path, timeout=7200)
    version = run(f"docker run --rm {image} --version; docker rmi {image}")
    assert f"({run('git rev-parse HEAD', tmp_path)[:12]})" in version


def test_a_volume_keeps_its_records_when_a_flag_is_added():
    start = START.strip().replace("-v data:", f"-v {NAME}:")
    try:
        with running(start) as node:
            produce(LOCAL, range(100))
            assert run(f"docker stop {node} >&2; docker wait {node}") == "0"
        with running(f"{start} --kafka-partitions 3"):
            assert_stored(LOCAL, range(100))
            client = Producer(LOCAL)
            until("three partitions", lambda: len(client.list_topics("new", 60).topics["new"].partitions) == 3)
    finally:
        run(f"docker volume rm {NAME}")


def test_the_health_check_follows_the_port_and_notices_a_frozen_node():
    with running(f"docker run --health-start-period 1s --health-retries 1 {IMAGE} --serve 0.0.0.0:8080") as node:
        run(f"docker kill --signal STOP {node}")
        wait_for_health(node, "unhealthy")
        run(f"docker kill --signal CONT {node}")
        wait_for_health(node)


def test_a_connector_is_healthy(tmp_path):
    file = tmp_path / "connector.toml"
    with running(f"docker run {IMAGE}") as node:
        address = run(f"docker exec {node} hostname -i").split()[-1]
        run(f"""docker exec {node} tessaridb --at localhost:9080 -e 'DEFINE TOPIC orders'""")
        file.write_text(f"""
            kafka = {{ bootstrap.servers = "{address}:9092", group.id = "connector" }}
            source.topics = ["orders"]
            deliver.exec = ["cat"]""")
        file.chmod(0o644)
        for flags in ["", "--init"]:
            with running(f"docker run {flags} -v {file}:/connector.toml {IMAGE} connect run /connector.toml"):
                pass


def test_the_recipe_with_testcontainers(tmp_path):
    run_example(tmp_path, renamed(blocks("With Testcontainers")[0]))


def test_the_recipe_with_a_script(tmp_path):
    script, fixture = blocks("With a script")
    script = renamed(script).replace(f"{IMAGE})", f"{IMAGE} --kafka inside=0.0.0.0:9093)")
    restart = """docker restart $store
        address=$(docker port $store 9092)
        docker exec $store tessaridb advertise $address
        BOOTSTRAP_SERVERS=$address pytest
        BOOTSTRAP_SERVERS=$(docker exec $store hostname -i):9093 pytest"""
    run_example(tmp_path, fixture, script + restart)


@pytest.mark.parametrize("setup", ["plain", "secure"])
def test_compose_keeps_records_through_the_documented_tasks(release, setup, monkeypatch):
    files = ["deploy/compose.yaml", setup == "secure" and "deploy/compose.secure.yaml", os.getenv("COMPOSE_OVERRIDE")]
    monkeypatch.setenv("COMPOSE_FILE", ":".join(filter(None, files)))
    monkeypatch.setenv("TESSARIDB_PASSWORD", PASSWORD)

    def compose(arguments):
        return run(f"docker-compose --project-name {NAME} {arguments}", release)

    def up():
        compose("up --build --detach")
        for service in ["one", "two", "three", "haproxy"]:
            wait_for_health(compose(f"ps --quiet {service}"))

    try:
        up()
        settings = LOCAL
        if setup == "secure":
            compose("cp one:/etc/tessaridb/pki/ca.pem .")
            settings = LOCAL | {
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": str(release / "ca.pem"),
                "sasl.mechanism": "PLAIN",
                "sasl.username": "root",
                "sasl.password": PASSWORD,
            }
        produce(settings, range(100))
        compose("rm --stop --force two")
        run(f"docker volume rm {NAME}_two")
        produce(settings, range(100, 200))
        compose("up --no-deps --wait two")
        # Now a majority needs the member with the new volume.
        compose("stop one")
        produce(settings, range(200, 300))
        renewal = "tessaridb certs /etc/tessaridb/authority --renew --node one two three --also haproxy"
        certificate = "exec -T two cat /etc/tessaridb/pki/two.pem"
        before = compose(certificate)
        compose(f"run --rm certificates '{renewal}'")
        compose("run --rm certificates")
        assert compose(certificate) != before
        compose("down")
        up()
        assert_stored(settings, range(300))
    finally:
        print(compose("logs --tail 30"))
        compose("down --volumes")
