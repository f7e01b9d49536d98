"""Runs Apache Kafka, stores and other processes. Each ends with the `ExitStack` that it was given.

The environment names the programs: TESSARIDB is the broker, KAFKA_JARS the class path of Apache Kafka, and TOOL_JARS
that of Kafka Streams and MirrorMaker.
"""

import base64
import os
import random
import shutil
import socket
import ssl
import subprocess
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

from clients import PASSWORD, Endpoint, until

HERE = Path(__file__).resolve().parent
TESSARIDB = os.environ["TESSARIDB"]
KAFKA_JARS = os.environ["KAFKA_JARS"]
TOOL_JARS = os.environ["TOOL_JARS"]
QUICK_JAVA = ["java", "-Xmx512M", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
SCRAM_USERS = ["admin", "mover", "billing", "web-shop", "streams"]

# They lie below the ports of outgoing connections, which could take one while its server is down.
PORTS = iter(random.sample(range(10_000, 32_000), 5000))


def is_listening(address):
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0


def free_address():
    addresses = (f"127.0.0.1:{port}" for port in PORTS)
    return next(address for address in addresses if not is_listening(address))


def new_directory(stack):
    # At exit, a TemporaryDirectory would be deleted before the shared Kafka has ended.
    directory = tempfile.mkdtemp()
    stack.callback(shutil.rmtree, directory)
    return Path(directory)


def properties_file(stack, settings):
    file = new_directory(stack) / "settings.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return file


def certificates(directory):
    """Returns the files of a new authority, and of a certificate and a key for 127.0.0.1."""
    subprocess.run([TESSARIDB, "certs", directory / "pki", "--node", "127.0.0.1"], check=True, capture_output=True)
    return [directory / "pki" / name for name in ["ca.pem", "127.0.0.1.pem", "127.0.0.1.key"]]


class Process:
    """A program that can be killed and started again."""

    def __init__(self, stack, command, **environment):
        # It must not outlive a test that crashes or is killed.
        self.command = ["setpriv", "--pdeathsig", "KILL", *command]
        self.environment = os.environ | environment
        self.log = new_directory(stack) / "log"
        self.start()
        stack.callback(self.kill)

    def start(self):
        with self.log.open("a") as log:
            self.child = subprocess.Popen(
                self.command, env=self.environment, stdin=subprocess.PIPE, stdout=log, stderr=log, bufsize=0
            )

    def kill(self):
        self.child.kill()
        self.child.stdin.close()
        self.child.wait()

    def output(self):
        return self.log.read_text(errors="replace")

    def until(self, what, condition):
        """Waits for a condition. The program must not end before it holds."""
        try:
            until(what, lambda: self.child.poll() is not None or condition())
            assert self.child.poll() is None or condition(), f"{what}: the program has ended"
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.output()[-5000:]}") from None

    def ended(self, status=0):
        """Waits for the end, checks its status, and returns the output."""
        self.until("the program ends", lambda: self.child.poll() is not None)
        assert self.child.returncode == status, f"status {self.child.returncode}:\n{self.output()[-5000:]}"
        return self.output()


class Kafka(Endpoint):
    """A cluster with ACLs. As an `Endpoint`, it is a super user on a port without authentication."""

    def __init__(self, stack, java=QUICK_JAVA, brokers=1):
        directory = new_directory(stack)
        plain, controller, self.secured = free_address(), free_address(), free_address()
        self.data = directory / "data"
        self.authority, certificate, key = certificates(directory)
        (directory / "keystore.pem").write_text(key.read_text() + certificate.read_text())
        modules = "org.apache.kafka.common.security"
        settings = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "controller.quorum.voters": f"1@{controller}",
            "controller.listener.names": "CONTROLLER",
            "listeners": f"PLAINTEXT://{plain},USERS://{self.secured},CONTROLLER://{controller}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,USERS:SASL_SSL,CONTROLLER:PLAINTEXT",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": directory / "keystore.pem",
            "sasl.enabled.mechanisms": "SCRAM-SHA-512,OAUTHBEARER",
            "listener.name.users.scram-sha-512.sasl.jaas.config": f"{modules}.scram.ScramLoginModule required;",
            "listener.name.users.oauthbearer.sasl.jaas.config": (
                f'{modules}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";'
            ),
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS;User:admin",
            "log.dirs": self.data,
            "log.retention.hours": 100,
            "log.cleaner.backoff.ms": 200,
            "log.cleaner.dedupe.buffer.size": 4 << 20,
            "default.replication.factor": brokers,
            "offsets.topic.replication.factor": brokers,
            "offsets.topic.num.partitions": brokers,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.min.isr": 1,
            "group.initial.rebalance.delay.ms": 0,
        }
        users = [f"--add-scram=SCRAM-SHA-512=[name={user},password={PASSWORD}]" for user in SCRAM_USERS]
        self.id = "MoveTestClusterOfKafkQ"
        tool = [*QUICK_JAVA, "-cp", KAFKA_JARS, "kafka.tools.StorageTool"]

        def start(own_settings, *format_options):
            file = properties_file(stack, settings | own_settings)
            Process(stack, [*tool, "format", "-t", self.id, "-c", file, *format_options]).ended()
            return Process(stack, [*java, "-cp", KAFKA_JARS, "kafka.Kafka", file])

        # Only the first node is a controller, and has the port for users.
        self.process = start({}, *users)
        self.other_brokers = []
        for number in range(2, brokers + 1):
            own = {"node.id": number, "listeners": f"PLAINTEXT://{free_address()}", "log.dirs": directory / str(number)}
            self.other_brokers.append(start(own | {"process.roles": "broker"}))
        super().__init__({"bootstrap.servers": plain})
        self.until_ready()

    def until_ready(self):
        self.process.until("Kafka listens", lambda: is_listening(self.secured))
        until("Kafka serves groups", lambda: self.position("unknown", "unknown"))

    def user(self, name):
        return Endpoint.signed_in(self.secured, "SCRAM-SHA-512", name, self.authority)


class Store(Endpoint):
    """Members with users and plain names. As an `Endpoint`, it is the owner."""

    def __init__(self, stack, size=1, tls=True, wrapper=()):
        self.directory = new_directory(stack)
        authority, certificate, key = certificates(self.directory)
        self.authority = authority if tls else None
        self.http, ports, peers = ([free_address() for _ in range(size)] for _ in range(3))
        self.bootstrap = ",".join(ports)
        self.members = []
        for number in range(size):
            command = [*wrapper, TESSARIDB, self.directory / str(number), "--serve", self.http[number]]
            command += ["--kafka", ports[number], "--kafka-plain-names", "--kafka-auto-create"]
            command += ["--retention-check-seconds=1"]
            if tls:
                command += ["--tls-cert", certificate, "--tls-key", key]
            if size > 1:
                command += ["--cluster-address", peers[number], "--cluster-members", ",".join(peers)]
                command += ["--cluster-authority", authority, "--cluster-credential", certificate, "--cluster-key", key]
            self.members.append(
                Process(stack, command, TESSARIDB_INITIAL_USER="root", TESSARIDB_INITIAL_PASSWORD=PASSWORD)
            )
        if size > 1:
            names = [f"m{number}={peer}" for number, peer in enumerate(peers)]
            Process(stack, [TESSARIDB, "form", *names], **self.shell_variables()).ended()
        self.until_ready()
        stack.callback(self.check_logs)
        super().__init__(self.user("root").settings)

    def shell_variables(self):
        variables = {"TESSARIDB_AT": self.http[0], "TESSARIDB_USER": "root", "TESSARIDB_PASSWORD": PASSWORD}
        return variables | ({"TESSARIDB_TLS_AUTHORITY": str(self.authority)} if self.authority else {})

    def until_ready(self):
        for number, member in enumerate(self.members):
            member.until("a member is ready", lambda: self.request("/ready", member=number))

    def check_logs(self):
        for member in self.members:
            assert " panicked at " not in member.output(), member.output()

    def request(self, path, body=None, member=0):
        credentials = base64.b64encode(f"root:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {credentials}", "Accept": "text/plain", "Content-Type": "text/plain"}
        url = f"{'https' if self.authority else 'http'}://{self.http[member]}{path}"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self.authority:
            context.load_verify_locations(self.authority)
        try:
            with urllib.request.urlopen(urllib.request.Request(url, body, headers), None, 60, context=context) as reply:
                return reply.read()
        except urllib.error.HTTPError as error:
            raise OSError(f"{error}: {error.read().decode()}") from None

    def script(self, text):
        return self.request("/script", text.encode()).decode()

    def user(self, name):
        return Endpoint.signed_in(self.bootstrap, "PLAIN", name, self.authority)
