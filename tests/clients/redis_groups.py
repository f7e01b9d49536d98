"""Sends generated sequences of group commands to Redis and to tessaridb, and compares the answers.

    redis_groups.py REDIS_PORT TESSARIDB_PORT SEQUENCES

Not compared: the texts of errors after their first word, and fields that Redis only estimates. Times are rounded.
"""

import random
import socket
import sys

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


def generate(rng, lengths):
    """One command. `lengths` has the number of entries that each stream has ever had."""
    key = rng.choice(list(lengths))
    group = rng.choice("ggggggh")
    consumer = rng.choice("abc")

    def maybe(*parts, share=0.4):
        return parts if rng.random() < share else ()

    def known():
        return f"{rng.randint(0, lengths[key])}-0"

    def any_id():
        return f"{rng.randint(0, lengths[key] + 1)}{rng.choice(['-0'] * 6 + ['', '-1'])}"

    ids = [f"{number}-0" for number in rng.sample(range(lengths[key] + 3), rng.randint(1, 3))]
    idle = rng.choice([0, 0, HOUR])
    count = maybe("COUNT", rng.randint(0, 4), share=0.8)
    read = ["XREADGROUP", "GROUP", group, consumer, *count]
    claim = [*maybe("IDLE", 2 * HOUR), *maybe("RETRYCOUNT", 7, share=0.2), *maybe("FORCE", share=0.2), *maybe("JUSTID")]
    bounds = [rng.choice(["-", any_id(), "(" + any_id()]), rng.choice(["+", "+", any_id()]), rng.randint(-1, 9)]
    weights, commands = zip(
        (25, ["XADD", key, "*", "n", rng.randint(0, 99)]),
        (1, ["XTRIM", key, "MAXLEN", rng.randint(0, 9)]),
        (10, [*read, *maybe("BLOCK", 1, share=0.1), *maybe("NOACK", share=0.1), "STREAMS", key, ">"]),
        (5, [*read, "STREAMS", key, any_id()]),
        (3, [*read, "STREAMS", *lengths, ">", rng.choice([">", 0, "$", "x"])]),
        (8, ["XACK", key, group, *ids, any_id(), *maybe("x", share=0.05)]),
        (8, ["XCLAIM", key, group, consumer, idle, *ids, *claim]),
        (6, ["XAUTOCLAIM", key, group, consumer, idle, bounds[0], *count, *maybe("JUSTID")]),
        (5, ["XPENDING", key, group]),
        (8, ["XPENDING", key, group, *maybe("IDLE", idle), *bounds, *maybe(consumer)]),
        (4, ["XINFO", "GROUPS", key]),
        (4, ["XINFO", "CONSUMERS", key, group]),
        (3, ["XGROUP", "CREATE", key, group, rng.choice(["$", 0, known()])]),
        (1, ["XGROUP", "SETID", key, group, rng.choice(["$", known()])]),
        (0.3, ["XGROUP", "DESTROY", key, group]),
        (2, ["XGROUP", rng.choice(["CREATECONSUMER", "DELCONSUMER"]), key, group, consumer]),
    )
    command = rng.choices(commands, weights)[0]
    is_missing = command[0] != "XADD" and rng.random() < 0.03
    return ["missing" if part == key and is_missing else part for part in command]


def normalise(command, answer, trims):
    # A command with two faults may be refused for either.
    is_malformed = command[0] == "XREADGROUP" and command[-1] in ("$", "x") or command[0] == "XAUTOCLAIM" and command[6:8] == ["COUNT", 0]
    if is_malformed and answer == "-NOGROUP":
        return "-ERR"
    if isinstance(answer, list) and command[0] == "XINFO":
        rows = (row if isinstance(row, dict) else dict(zip(row[::2], row[1::2])) for row in answer)
        ignored = {"idle", "inactive", "entries-read", "lag"} | ({"last-delivered-id"} if trims else set())
        return [row | dict.fromkeys(ignored & row.keys()) for row in rows]
    if isinstance(answer, list) and command[0] == "XPENDING" and len(command) > 3:
        return [[id, consumer, idle // HOUR, deliveries] for id, consumer, idle, deliveries in answer]
    return answer


def compare(seed, redis, ours):
    rng = random.Random(seed)
    lengths = {f"s{seed}": 0, f"t{seed}": 0}
    first = [["XGROUP", "CREATE", key, "g", "$", "MKSTREAM"] for key in lengths]
    history = []
    # A known difference: FORCE and SETID leave entries pending ahead of the group. Passing them undelivered finishes them.
    excluded = {"FORCE", "SETID"} if seed % 4 < 2 else {"NOACK", "XTRIM"}

    for _ in range(300):
        command = first.pop() if first else generate(rng, lengths)
        if excluded.intersection(command):
            continue
        answer = normalise(command, ours.ask(command), "XTRIM" not in excluded)
        if command[0] == "XADD":
            lengths[command[1]] += 1
            command[2] = f"{lengths[command[1]]}-0"
        expected = normalise(command, redis.ask(command), "XTRIM" not in excluded)
        history.append(f"{' '.join(map(str, command))} -> {expected}")
        if answer != expected:
            sys.exit("\n".join([*history, f"seed {seed}: tessaridb answers {answer}"]))


if __name__ == "__main__":
    *ports, sequences = map(int, sys.argv[1:])
    for seed in range(sequences):
        compare(seed, *(Connection(port, 2 + seed % 2) for port in ports))
