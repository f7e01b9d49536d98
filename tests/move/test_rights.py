"""ACLs become grants, and the mover signs in with few rights."""

import base64
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

from case import MoveCase
from clients import MOVER_ACLS, PASSWORD, Endpoint, acl, numbered
from confluent_kafka import KafkaException

READER_ACLS = [acl("billing", "READ", "TOPIC", "ord", "PREFIXED"), acl("billing", "READ", "GROUP", "billing")]


class TokenEndpoint(BaseHTTPRequestHandler):
    """An identity provider. Its tokens are unsigned, which Kafka accepts by default."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        parts = [{"alg": "none"}, {"sub": "mover", "exp": int(time.time()) + 600}]
        token = b"".join(base64.urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=") + b"." for part in parts)
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps({"access_token": token.decode(), "token_type": "Bearer"}).encode())


class Rights(MoveCase):
    def setUp(self):
        super().setUp()
        self.fill("orders")
        self.kafka.commit("billing", "orders", 8)

    def test_a_user_gets_its_rights_and_no_others_in_another_database(self):
        self.fill("secret")
        self.kafka.set_acls(READER_ACLS)
        self.move("copy", database="shop.live")
        self.define_users(database="shop.live")
        self.move("finish", database="shop.live")
        billing = self.store.user("billing")
        self.assertEqual(billing.topics(), {"orders"})
        self.assertEqual([record.offset() for record in billing.read("orders", "billing")], [8, 9])
        with self.assertRaisesRegex(KafkaException, "TOPIC_AUTHORIZATION_FAILED"):
            billing.produce("orders", numbered(1))

    def test_an_acl_that_cannot_move_fails_the_whole_command(self):
        self.store.script(f"DEFINE USER billing ROLE none PASSWORD '{PASSWORD}'")
        obstacles = {
            "DENY": acl("billing", "READ", "TOPIC", "orders-of-others", permission="DENY"),
            "10.1.2.3": acl("billing", "WRITE", "TOPIC", "orders", host="10.1.2.3"),
            r"User:\*": acl("*", "READ", "TOPIC", "orders"),
            "CN=app": acl("CN=app", "READ", "TOPIC", "orders"),
            "DEFINE USER absent": acl("absent", "READ", "TOPIC", "orders"),
        }
        self.kafka.set_acls([*READER_ACLS, *obstacles.values()])
        for step in ["plan", "finish"]:
            self.refused(step, *(f"blocks .*{name}" for name in obstacles), topics=["orders"])
        self.assertEqual(self.store.topics(), set())
        self.move("finish", acls=False)
        self.assertEqual(self.store.acls(), set())

    def test_an_acl_never_opens_a_topic_that_the_store_had_before(self):
        self.store.create("ordinary")
        self.kafka.set_acls(READER_ACLS)
        self.define_users()
        self.refused("finish", "blocks .*billing.*ordinary")
        self.assertEqual(self.store.user("billing").topics(), set())

    def test_a_late_command_brings_back_no_grant_position_or_setting(self):
        self.kafka.set_acls(READER_ACLS)
        self.define_users()
        self.move("finish")
        self.assertEqual(self.store.acls(), set(READER_ACLS))
        self.store.set_acls([])
        self.store.produce("orders", numbered(5))
        self.store.commit("billing", "orders", 12)
        self.store.alter("orders", "retention.ms", "-1")
        for step in ["plan", "copy", "finish"]:
            self.move(step)
        self.assertEqual(self.store.acls(), set())
        self.assertEqual([record.offset() for record in self.store.read("orders", "billing")], [12, 13, 14])
        self.assertEqual(self.store.setting("orders", "retention.ms"), "-1")

    def test_plan_names_the_clients_that_must_change_and_changes_nothing(self):
        self.kafka.end("orders", self.kafka.begin("orders", numbered(1)).commit_transaction)
        self.fill("outside")
        self.kafka.commit("billing", "outside", 1)
        self.assert_lines(
            self.move("plan", topics=["orders"]),
            "differs .*PLAIN.*TLS 1.3.*transactional.id",
            "differs .*web-shop.*SCRAM",
            "differs .*OAUTHBEARER",
            "differs .*topic orders.*transactions",
            "differs .*writer-of-orders",
            "differs .*billing.*outside",
            "differs .*quotas",
        )
        self.assertEqual(self.copies(), [])

    def test_each_missing_right_in_kafka_is_an_error_and_hides_nothing(self):
        self.source = self.kafka.user("mover")
        for missing in MOVER_ACLS:
            with self.subTest(missing):
                self.kafka.set_acls([right for right in MOVER_ACLS if right != missing])
                self.refused("plan", "(?i)allow the user", acls=False)

    def test_the_mover_warns_if_it_cannot_see_whether_all_groups_are_online(self):
        self.source = self.kafka.user("mover")
        self.fill("named")
        self.kafka.set_acls([*MOVER_ACLS, acl("mover", "ALL", "TOPIC", "__consumer_offsets", permission="DENY")])
        self.assert_lines(self.move("plan", topics=["named"], acls=False), "differs .*__consumer_offsets")

    def test_the_mover_signs_in_with_a_token(self):
        provider = self.stack.enter_context(HTTPServer(("127.0.0.1", 0), TokenEndpoint))
        threading.Thread(target=provider.serve_forever).start()
        self.stack.callback(provider.shutdown)
        self.kafka.set_acls(MOVER_ACLS)
        settings = {
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.username": None,
            "sasl.password": None,
            "sasl.oauthbearer.method": "oidc",
            "sasl.oauthbearer.token.endpoint.url": f"http://127.0.0.1:{provider.server_port}/token",
            "sasl.oauthbearer.client.id": "mover",
            "sasl.oauthbearer.client.secret": PASSWORD,
        }
        self.source = Endpoint(self.kafka.user("mover").settings | settings)
        self.define_users()
        self.finish_and_compare()
