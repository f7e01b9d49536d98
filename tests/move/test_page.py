"""Follows docs/use/move.md. Only its two addresses are replaced."""

import os
import re
import shutil
from pathlib import Path

from case import MoveCase
from clients import MOVER_ACLS, PASSWORD, acl, numbered
from servers import HERE, QUICK_JAVA, TESSARIDB, TOOL_JARS, Process, new_directory, properties_file


class Page(MoveCase):
    def test_each_command_prints_what_the_page_shows(self):
        self.kafka.create("orders.v1", partitions=3)
        self.kafka.produce("orders.v1", numbered(1000))
        self.fill("billing-invoices", 200)
        self.kafka.commit("billing", "orders.v1", 100)
        acls = [acl("billing", "READ", "TOPIC", "orders.v1"), acl("billing", "READ", "GROUP", "billing")]
        self.kafka.set_acls(acls)

        directory = new_directory(self.stack)
        shutil.copy(self.kafka.authority, directory / "kafka-ca.pem")
        shutil.copy(self.store.authority, directory / "ca.pem")
        shutil.copy(properties_file(self.stack, self.kafka.user("admin").java_settings()), directory / "admin.properties")
        tool = directory / "kafka-acls.sh"
        tool.write_text(f'#!/bin/sh\n{" ".join(QUICK_JAVA)} -cp "{TOOL_JARS}" org.apache.kafka.tools.AclCommand "$@"')
        tool.chmod(0o755)
        variables = {
            "PATH": f"{directory}:{Path(TESSARIDB).parent}:{os.environ['PATH']}",
            "KAFKA_PASSWORD": PASSWORD,
            "TESSARIDB_PASSWORD": PASSWORD,
        }

        page = (HERE.parents[1] / "docs/use/move.md").read_text()
        page = page.replace("kafka.example:9092", self.kafka.secured).replace("db-1.example:9080", self.store.http[0])
        (directory / "move.toml").write_text(re.search("(?s)```toml\n(.*?)```", page)[1])
        for commands, shown in re.findall("(?s)```sh\n(.*?)```(?:\n\n```text\n(.*?)```)?", page):
            shell = Process(self.stack, ["sh", "-ec", f"cd {directory}\n{commands}"], **variables)
            output = shell.ended(status=1 if "blocks" in shown else 0)
            # Two dots stand for any text.
            self.assert_lines(output, *(re.escape(line).replace(r"\.\.", ".*") for line in shown.splitlines()))
        self.assert_same(["orders.v1", "billing-invoices"])
        self.assertEqual(self.store.acls(), {*acls, *MOVER_ACLS})
