"""Runs the recipes of docs/use/testing.md as they are printed."""

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
# On Linux, the host also reaches a container's own address. So a round trip alone would not prove the advertised one.
SECOND_TEST = """
def test_another_client_is_sent_to_the_same_address(kafka):
    from kafka import KafkaConsumer, KafkaProducer

    (broker,) = Producer({"bootstrap.servers": kafka}).list_topics(timeout=60).brokers.values()
    assert f"{broker.host}:{broker.port}" == kafka and broker.port != 9092
    KafkaProducer(bootstrap_servers=kafka).send("second", b"value").get(60)
    settings = {"group_id": "second", "auto_offset_reset": "earliest", "consumer_timeout_ms": 60_000}
    assert next(KafkaConsumer("second", bootstrap_servers=kafka, **settings)).value == b"value"
"""


def run(script, directory=None, timeout=300):
    """The output of a shell script. A failure fails the test."""
    done = subprocess.run(["bash", "-ec", script], cwd=directory, capture_output=True, text=True, timeout=timeout)
    assert done.returncode == 0, f"{script}: status {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout.strip()


def blocks(heading, page="use/testing.md"):
    """The code blocks below a heading."""
    section = (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.S)


def run_example(directory, fixture, script="pytest"):
    """Runs the page's test with a fixture."""
    (directory / "conftest.py").write_text(fixture)
    (directory / "test_orders.py").write_text(blocks("An example test")[0] + SECOND_TEST)
    assert "2 passed" in run(f'PATH="{Path(sys.executable).parent}:$PATH"\n{script}', directory)


def test_a_process(tmp_path):
    run_example(tmp_path, blocks("As a process")[0])
