"""Runs Apache Kafka, stores and other processes. Each ends with the `ExitStack` that it was given.

The environment names the programs: TESSARIDB is the broker, KAFKA_JARS the class path of Apache Kafka 4, and TOOL_JARS
that of Kafka Streams and MirrorMaker. KAFKA_2_8_JARS and KAFKA_3_9_JARS are those of the older versions.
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

from clients import PASSWORD, TIMEOUT, Endpoint, results, until
from confluent_kafka.admin import NewTopic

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


def start_zookeeper(stack, java, address):
    host, port = address.split(":")
    settings = {"clientPortAddress": host, "clientPort": port, "dataDir": new_directory(stack)}
    file = properties_file(stack, settings | {"admin.enableServer": "false", "forceSync": "no"})
    process = Process(stack, [*java, "org.apache.zookeeper.server.ZooKeeperServerMain", file])
    process.until("ZooKeeper listens", lambda: is_listening(address))


class Kafka(Endpoint):
    """A cluster with ACLs. As an `Endpoint`, it is a super user on a port without authentication.

    The version is "2.8", which runs with ZooKeeper, "3.9" or "4". `properties` are further settings of the brokers.
    A single broker can also be reached over a `Link`, as the `Endpoint` named `distant`.
    """

    def __init__(self, stack, java=QUICK_JAVA, brokers=1, version="4", properties=None, link=None):
        self.version = version
        self.jars = KAFKA_JARS if version == "4" else os.environ[f"KAFKA_{version.replace('.', '_')}_JARS"]
        directory = new_directory(stack)
        plain, controller, self.secured = free_address(), free_address(), free_address()
        self.data = directory / "data"
        self.authority, certificate, key = certificates(directory)
        modules = "org.apache.kafka.common.security"
        settings = {
            "listeners": f"PLAINTEXT://{plain},USERS://{self.secured}",
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,USERS:SASL_SSL,CONTROLLER:PLAINTEXT",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.key": key.read_text().replace("\n", r"\n"),
            "ssl.keystore.certificate.chain": certificate.read_text().replace("\n", r"\n"),
            "sasl.enabled.mechanisms": "SCRAM-SHA-512,OAUTHBEARER",
            "listener.name.users.scram-sha-512.sasl.jaas.config": f"{modules}.scram.ScramLoginModule required;",
            "listener.name.users.oauthbearer.sasl.jaas.config": (
                f'{modules}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";'
            ),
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
        if link:
            near = free_address()
            far = link.to(near)
            self.distant = Endpoint({"bootstrap.servers": far})
            settings["advertised.listeners"] = f"{settings['listeners']},DISTANT://{far}"
            settings["listeners"] += f",DISTANT://{near}"
            settings["listener.security.protocol.map"] += ",DISTANT:PLAINTEXT"
        java = [*java, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", self.jars]
        if version == "2.8":
            start_zookeeper(stack, java, controller)
            settings |= {
                "zookeeper.connect": controller,
                "authorizer.class.name": "kafka.security.authorizer.AclAuthorizer",
            }
        else:
            settings |= {
                "controller.quorum.voters": f"1@{controller}",
                "controller.listener.names": "CONTROLLER",
                "listeners": f"{settings['listeners']},CONTROLLER://{controller}",
                "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            }

        def start(number, roles, own_settings):
            identity = {"broker.id": number} if version == "2.8" else {"node.id": number, "process.roles": roles}
            file = properties_file(stack, settings | identity | own_settings | (properties or {}))
            if version != "2.8":
                tool = [*QUICK_JAVA, "-cp", self.jars, "kafka.tools.StorageTool"]
                Process(stack, [*tool, "format", "-t", "MoveTestClusterOfKafkQ", "-c", file]).ended()
            return Process(stack, [*java, "kafka.Kafka", file])

        # Only the first node is a controller, and has the port for users.
        self.process = start(1, "broker,controller", {})
        self.other_brokers = []
        for number in range(2, brokers + 1):
            own = {"listeners": f"PLAINTEXT://{free_address()}", "log.dirs": directory / str(number)}
            self.other_brokers.append(start(number, "broker", own))
        super().__init__({"bootstrap.servers": plain})
        self.until_ready()
        self.id = self.admin.list_topics(timeout=TIMEOUT).cluster_id
        self.add_scram_users(SCRAM_USERS)
        until("users can authenticate", lambda: self.user(SCRAM_USERS[-1]).admin.list_topics(timeout=5))

    def until_ready(self):
        self.process.until("Kafka listens", lambda: is_listening(self.secured))
        until("Kafka serves groups", lambda: self.position("unknown", "unknown"))

    def delete(self, *topics):
        super().delete(*topics)
        # ZooKeeper still has a topic for a moment after the brokers have stopped listing it.
        if topics and self.version == "2.8":
            again = [NewTopic(topic, 1) for topic in topics]
            until("the names are free", lambda: results(self.admin.create_topics(again, validate_only=True)))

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
