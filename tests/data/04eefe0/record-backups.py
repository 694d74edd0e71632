#!/usr/bin/env python3
"""Records the archives in this directory with the programs of release 04eefe0.

    tests/data/04eefe0/record-backups.py "$(.ci/build-release 04eefe0)" OUTPUT_DIRECTORY
"""

import binascii
import contextlib
import json
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

PROGRAMS, OUTPUT = (Path(path).resolve() for path in sys.argv[1:])
HOUR_MS = 3_600_000


class Refused(Exception):
    """An error reply."""


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.input = self.socket.makefile("rb")

    def send(self, line, *more):
        words = [word.encode() for word in line.split()] + list(more)
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words))

    def reply(self):
        line = self.input.readline()
        kind, rest = line[:1], line[1:-2]
        if kind == b"-":
            raise Refused(rest)
        if kind == b"+":
            return rest
        number = int(rest)
        if kind == b":":
            return number
        if number < 0:
            return None
        return self.input.read(number + 2)[:-2] if kind == b"$" else [self.reply() for _ in range(number)]

    def __call__(self, line, *more):
        self.send(line, *more)
        return self.reply()

    def fail(self, topic, options=""):
        """Fetches the next message of a topic and rejects it."""
        assert self(f"NACK {topic} {self(f'FETCH {topic}')[0][0]} {options}") == 1

    def close(self):
        self.input.close()
        self.socket.close()


def free_port():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]


PORT, PEER_PORT, ADMIN_PORT = free_port(), free_port(), free_port()
CLUSTER = ["--node-id", "1", "--initial-cluster", f"1=127.0.0.1:{PEER_PORT}"]
CLI = [PROGRAMS / "quorate", "--server", f"127.0.0.1:{PORT}"]


def wait_for(is_reached):
    while True:
        with contextlib.suppress(ConnectionError, Refused):
            if is_reached():
                return
        time.sleep(0.05)


@contextlib.contextmanager
def node(directory):
    addresses = [f"--{flag}=127.0.0.1:{port}" for flag, port in
                 [("listen", PORT), ("peer-listen", PEER_PORT), ("admin-listen", ADMIN_PORT)]]
    command = [PROGRAMS / "quorate-server", "--data-dir", directory, *CLUSTER, *addresses]
    process = subprocess.Popen(command, stderr=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
    try:
        wait_for(lambda: b"open" in Connection(PORT)("STATUS") and Connection(PORT)("DBSIZE") >= 0)
        yield Connection(PORT)
    finally:
        process.terminate()
        process.wait()


def save(file):
    subprocess.run([*CLI, "snapshot", "save", file], check=True, stdout=subprocess.DEVNULL)


def pack(name, directory, *files):
    anonymous = ["--owner=0", "--group=0", "--numeric-owner", "--mtime=@0", "--sort=name"]
    archive = OUTPUT / f"{name}.tar.gz"
    subprocess.run(["tar", *anonymous, "-I", "gzip -9n", "-cf", archive, "-C", directory, *files], check=True)


def partition(name):
    return 1 + (binascii.crc_hqx(name.encode(), 0) & 0x3FFF) * 16 // 16384


def fill_queues(ask, consumer, facts):
    for topic in ["ready-a", "ready-b", "ready-c", "ready-d"]:
        facts["ids"] += [ask(f"PUB {topic} {topic}-{n}") for n in range(3)]
    ask("PUB binary", bytes(range(256)) * 40)

    # One topic with a message in each state.
    ask("QSET jobs LEASE 7200000 MAXDELIVER 3")
    for body in ["settled", "dead", "leased", "backing-off"]:
        facts["ids"].append(ask(f"PUB jobs {body} ID id-{body}"))
    facts["ids"].append(ask(f"PUB jobs delayed DELAY {HOUR_MS}"))
    facts["ids"] += [ask(f"PUB jobs {body} ID id-{body}") for body in ["retried", "ready"]]
    assert ask(f"ACK jobs {ask('FETCH jobs')[0][0]}") == 1
    ask.fail("jobs", "DEAD")
    assert consumer("FETCH jobs")[0][2] == b"leased"
    ask.fail("jobs", f"DELAY {HOUR_MS}")
    ask.fail("jobs")
    ask.fail("jobs")

    assert partition("mail") != partition("failed")
    ask("QSET mail MAXDELIVER 2 DLQ failed")
    ask("PUB mail bounced")
    ask.fail("mail")
    ask.fail("mail")
    wait_for(lambda: ask("QINFO failed"))

    ask("PUB pushed to-a-subscriber")
    subscriber, waiter = Connection(PORT), Connection(PORT)
    subscriber.send("HELLO 3")
    subscriber.send(f"SUB pushed PREFETCH 1 LEASE {HOUR_MS}")
    wait_for(lambda: ask("QINFO pushed")[6:8] == [b"unacknowledged", 1])
    waiter.send(f"FETCH awaited BLOCK {HOUR_MS} LEASE 1000")
    wait_for(lambda: ask("QINFO awaited"))
    return subscriber, waiter


def record_backup(work):
    """Records keys, messages in all states that last, and the rows that a restore drops."""
    facts = {"ids": []}
    with node(work / "node") as ask:
        # Only the clock of a partition with a deadline is stored while nothing happens. So after
        # the restart, this clock is ahead of the others by more than the window of publisher IDs.
        ask(f"SET ahead value PX {HOUR_MS}")
        time.sleep(150)
    with node(work / "node") as ask:
        assert partition("ahead") not in [partition(name) for name in ["behind", "jobs", "soon"]]
        for n in range(64):
            ask(f"SET key-{n} value-{n}")
        ask("SET binary", bytes(range(256)))
        ask("SET empty", b"")
        ask(f"SET ahead value PX {HOUR_MS}")
        ask(f"SET behind value PX {HOUR_MS}")
        ask(f"SET absolute value PXAT {int(time.time() * 1000) + HOUR_MS}")
        facts["versions"] = {f"key-{n}": ask(f"GETV key-{n}")[1] for n in range(64)}
        connections = fill_queues(ask, consumer := Connection(PORT), facts)

        token = ask(f"LOCK fenced OWNER owner TTL {HOUR_MS}")
        ask(f"SET fenced value FENCE fenced {token}")
        consumer(f"LOCK shared SHARED TTL {HOUR_MS}")
        consumer.send(f"LOCK fenced WAIT {HOUR_MS}")
        # The command line holds its lock in a client session, whose replies are stored.
        holder = subprocess.Popen([*CLI, "lock", "session", "--", "cat"], stdin=subprocess.PIPE)
        wait_for(lambda: ask("LOCKINFO session")[3] == 1)

        ask("PUB soon after-its-delay DELAY 5000")
        save(work / "backup")
        # The old cluster continues after the backup.
        facts["ids"].append(ask("PUB jobs too-late"))
        facts["last_token"] = ask("LOCK too-late")
        holder.communicate()
        del connections
    (work / "facts.json").write_text(json.dumps(facts, indent=1) + "\n")
    pack("backup", work, "backup", "facts.json")


def record_directory(work):
    with node(work / "directory") as ask:
        ask("SET key value")
    pack("directory", work, "directory")


def record_restored_twice(work):
    """Each restore of this release adds 2^52 to its IDs."""
    for n in range(3):
        directory, file = work / f"restored-{n}", work / f"saved-{n}"
        if n > 0:
            restore = ["restore", work / f"saved-{n - 1}", "--data-dir", directory, *CLUSTER]
            subprocess.run([PROGRAMS / "quorate-server", *restore], check=True, stdout=subprocess.DEVNULL)
        with node(directory) as ask:
            ask(f"SET last-id {ask(f'PUB jobs job-{n}')}")
            save(file)
    file.replace(work / "backup")
    pack("restored-twice", work, "backup")


for record in [record_directory, record_restored_twice, record_backup]:
    with tempfile.TemporaryDirectory() as directory:
        record(Path(directory))
