"""What an operator sees, and gets wrong."""

import os
import pty
import re
import subprocess
from contextlib import suppress
from pathlib import Path

from case import MoveCase, move_command
from clients import PASSWORD, Endpoint, numbered, until
from servers import free_address


class Operator(MoveCase):
    def test_a_wrong_address_or_user_gets_an_error_with_its_cure(self):
        self.fill("orders")
        self.store.script(f"DEFINE USER editor ROLE editor PASSWORD '{PASSWORD}'")
        movers = [
            (self.start("copy", to=free_address()), "move.to"),
            (self.start("copy", to=self.store.bootstrap), "move.to"),
            (self.start("copy", authority=None), "needs TLS"),
            (self.start("copy", authority=self.kafka.authority), "move.authority"),
            (self.start("copy", password="wrong"), "move.password"),
            (self.start("copy", user="editor"), "owner"),
        ]
        for self.source, pattern in [
            (Endpoint({"bootstrap.servers": free_address()}), "bootstrap.servers"),
            (self.kafka.user("unknown"), "credentials"),
        ]:
            movers.append((self.start("copy"), pattern))
        for mover, pattern in movers:
            self.assert_lines(mover.ended(status=1), pattern)
        self.assertEqual(self.copies(), [])

    def test_a_misspelt_name_blocks_and_creates_nothing_in_kafka(self):
        self.fill("orders")
        self.refused("copy", "blocks .*odrers", "blocks .*biling", topics=["orders", "odrers", "^biling"])
        self.assertEqual(self.kafka.topics(), {"orders"})

    def test_a_taken_name_blocks_and_its_topic_stays(self):
        self.fill("orders")
        self.store.produce("orders", numbered(1))
        for step in ["plan", "copy", "finish"]:
            self.refused(step, "blocks .*orders.*taken")
        self.assertEqual(len(self.store.read("orders")), 1)

    def test_a_topic_moves_again_after_a_drop(self):
        self.fill("orders")
        self.move("finish")
        self.store.commit("rehearsal", "orders", 5)
        self.store.delete("orders")
        self.finish_and_compare()

    def test_cancel_restore_discards_the_move_and_ends_its_mover(self):
        mover = self.start_slow_copy()
        self.assertIn("bulk", self.store.script("INFO FOR BACKUP"))
        self.store.script("CANCEL RESTORE")
        self.assert_lines(mover.ended(status=1), "cancelled")
        self.assertEqual(self.copies(), [])
        self.finish_and_compare()

    def test_several_movers_run_at_once(self):
        slow = self.start_slow_copy()
        for mover in [self.start("copy"), self.start("finish"), self.start("finish"), slow]:
            mover.ended()
        self.assert_same(["bulk"])

    def test_a_terminal_shows_a_progress_bar(self):
        self.fill("bulk", 200, size=10_000)
        screen, terminal = pty.openpty()
        self.stack.callback(os.close, screen)
        command = move_command(self.stack, "copy", self.kafka, self.store, rate="1MB")
        shown = b""
        with subprocess.Popen(command, stdout=terminal, stderr=terminal, env=os.environ | {"TERM": "xterm"}):
            os.close(terminal)
            # Linux reports the end of a terminal as an error.
            with suppress(OSError):
                while more := os.read(screen, 4096):
                    shown += more
        self.assert_lines(shown.decode(), r"copying .* [1-9]\d%.*B/s")


class FullDisk(MoveCase):
    MOUNT = 'mkdir "$1" && mount -t tmpfs -o size=600m tmpfs "$1" && exec "$0" "$@"'
    store_options = {"wrapper": ["unshare", "--mount", "--map-root-user", "sh", "-c", MOUNT]}

    def is_full(self):
        return re.search(b"(?m)^tessaridb_disk_full 1", self.store.request("/metrics"))

    def test_a_full_disk_is_named_and_the_move_continues_once_there_is_room(self):
        self.fill("orders")
        self.move("copy")
        self.kafka.produce("orders", numbered(100, size=10_000))
        ballast = Path(f"/proc/{self.store.members[0].child.pid}/root{self.store.directory}/0/other-data")
        disk = os.statvfs(ballast.parent)
        with ballast.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, disk.f_bavail * disk.f_frsize - (150 << 20))
        until("the disk is full", self.is_full)
        self.refused("finish", "disk")
        self.assertEqual(self.store.topics(), set())
        ballast.unlink()
        until("the disk has room", lambda: not self.is_full())
        self.finish_and_compare()
