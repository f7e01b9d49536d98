"""Sends generated sequences of stream commands to Redis and to tessaridb, and compares the answers.

    redis_groups.py REDIS_PORT TESSARIDB_PORT SEQUENCES

Not compared: the texts of errors after their first word, and fields about Redis's own memory. Idle times are rounded.
"""

import random
import socket
import sys
import time

HOUR = 3_600_000


class Connection:
    def __init__(self, port, protocol):
        self.file = socket.create_connection(("127.0.0.1", port)).makefile("rwb")
        self.ask(["HELLO", protocol])

    def ask(self, command):
        parts = "".join(f"${len(str(part))}\r\n{part}\r\n" for part in command)
        self.file.write(f"*{len(command)}\r\n{parts}".encode())
        self.file.flush()
        return self.read()

    def read(self):
        line = self.file.readline().decode().rstrip()
        kind, rest = line[0], line[1:]
        if kind == ":":
            return int(rest)
        if kind == "$" and rest != "-1":
            return self.file.read(int(rest) + 2)[:-2].decode()
        if kind == "*" and rest != "-1":
            return [self.read() for _ in range(int(rest))]
        if kind == "%":
            return {self.read(): self.read() for _ in range(int(rest))}
        return line.split()[0]


def generate(rng, streams):
    """One command. `streams` has the ids that each stream has ever had."""
    key = rng.choice(list(streams))
    group = rng.choice("ggggggh")
    consumer = rng.choice("abc")

    def maybe(*parts, share=0.4):
        return parts if rng.random() < share else ()

    def known():
        return rng.choice(streams[key][-rng.choice([5, 100]) :] or ["0-1"])

    def any_id():
        """The id of an entry, one beside it, or one that is made from a time."""
        ms, position = map(int, known().split("-"))
        now = time.time_ns() // 1_000_000
        times = [ms, ms + 1, max(ms - 1, 0), now, now + 20, now - HOUR, now + HOUR, 0]
        made = f"{rng.choice(times)}{rng.choice(['', '', '-0', f'-{position}', f'-{position + 1}', f'-{2**64 - 1}'])}"
        return rng.choice([known(), made])

    # Redis claims an id that is repeated twice.
    ids = {id if "-" in id else f"{id}-0": id for id in [known(), any_id(), *maybe(known())]}.values()
    entries_read = maybe("ENTRIESREAD", rng.randint(-2, 20))
    trim = rng.choice([["MAXLEN", rng.randint(0, 9)], ["MINID", any_id()]])
    idle = rng.choice([0, 0, HOUR])
    count = maybe("COUNT", rng.randint(0, 4), share=0.8)
    read = ["XREADGROUP", "GROUP", group, consumer, *count]
    claim = [*maybe("IDLE", 2 * HOUR), *maybe("RETRYCOUNT", 7, share=0.2), *maybe("FORCE", share=0.2), *maybe("JUSTID")]
    bounds = [rng.choice(["-", any_id(), "(" + any_id()]), rng.choice(["+", "+", any_id(), "(" + any_id()]), rng.randint(-1, 9)]
    weights, commands = zip(
        (25, ["XADD", key, "*", "n", rng.randint(0, 99)]),
        (1, ["XADD", key, *trim, "*", "n", 0]),
        (1, ["XTRIM", key, *trim]),
        (4, ["XRANGE", key, bounds[0], bounds[1], *count]),
        (4, ["XREVRANGE", key, bounds[1], bounds[0], *count]),
        (4, ["XREAD", *count, "STREAMS", key, any_id()]),
        (2, ["XINFO", "STREAM", key]),
        (10, [*read, *maybe("BLOCK", 1, share=0.1), *maybe("NOACK", share=0.1), "STREAMS", key, ">"]),
        (5, [*read, "STREAMS", key, any_id()]),
        (3, [*read, "STREAMS", *streams, ">", rng.choice([">", 0, "$", "x"])]),
        (8, ["XACK", key, group, *ids, any_id(), *maybe("x", share=0.05)]),
        (8, ["XCLAIM", key, group, consumer, idle, *ids, *claim]),
        (6, ["XAUTOCLAIM", key, group, consumer, idle, bounds[0], *count, *maybe("JUSTID")]),
        (5, ["XPENDING", key, group]),
        (8, ["XPENDING", key, group, *maybe("IDLE", idle), *bounds, *maybe(consumer)]),
        (4, ["XINFO", "GROUPS", key]),
        (4, ["XINFO", "CONSUMERS", key, group]),
        (3, ["XGROUP", "CREATE", key, group, rng.choice(["$", 0, any_id()]), *entries_read]),
        (1, ["XGROUP", "SETID", key, group, rng.choice(["$", any_id()]), *entries_read]),
        (1, ["XGROUP", "DESTROY", key, group]),
        (2, ["XGROUP", rng.choice(["CREATECONSUMER", "DELCONSUMER"]), key, group, consumer]),
    )
    command = rng.choices(commands, weights)[0]
    is_missing = command[0] != "XADD" and rng.random() < 0.03
    return ["missing" if part == key and is_missing else part for part in command]


def as_map(row):
    return row if isinstance(row, dict) else dict(zip(row[::2], row[1::2]))


def normalise(command, answer, excluded):
    # A command with two faults may be refused for either.
    is_malformed = command[0] == "XREADGROUP" and command[-1] in ("$", "x") or command[0] == "XAUTOCLAIM" and command[6:8] == ["COUNT", 0]
    is_malformed |= "(0-0" in command or command[-2:] == ["ENTRIESREAD", -2]
    if is_malformed and answer == "-NOGROUP":
        return "-ERR"
    if command[:2] == ["XINFO", "STREAM"] and answer != "-ERR":
        return {name: value for name, value in as_map(answer).items() if not name.startswith(("radix", "idmp", "pids", "iids"))}
    if command[:2] == ["XINFO", "CONSUMERS"] and isinstance(answer, list):
        rows = [row | {name: row[name] // HOUR for name in ("idle", "inactive")} for row in map(as_map, answer)]
        # A known difference: Redis does not count a read with NOACK as activity.
        return rows if "NOACK" in excluded else [row | {"inactive": None} for row in rows]
    if isinstance(answer, list) and command[0] == "XPENDING" and len(command) > 3:
        return [[id, consumer, idle // HOUR, deliveries] for id, consumer, idle, deliveries in answer]
    return answer


def compare(seed, redis, ours):
    rng = random.Random(seed)
    streams = {f"s{seed}": [], f"t{seed}": []}
    first = [["XGROUP", "CREATE", key, "g", "$", "MKSTREAM"] for key in streams]
    history = []
    # A known difference: FORCE and SETID leave entries pending ahead of the group. A read with NOACK finishes them.
    excluded = {"FORCE", "SETID"} if seed % 4 < 2 else {"NOACK"}

    for _ in range(300):
        command = first.pop() if first else generate(rng, streams)
        if excluded.intersection(command):
            continue
        answer = normalise(command, ours.ask(command), excluded)
        if command[0] == "XADD":
            streams[command[1]].append(answer)
            command[-3] = answer
        expected = normalise(command, redis.ask(command), excluded)
        history.append(f"{' '.join(map(str, command))} -> {expected}")
        if answer != expected:
            sys.exit("\n".join([*history, f"seed {seed}: tessaridb answers {answer}"]))


if __name__ == "__main__":
    *ports, sequences = map(int, sys.argv[1:])
    for seed in range(sequences):
        compare(seed, *(Connection(port, 2 + seed % 2) for port in ports))
