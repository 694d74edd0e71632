#!/usr/bin/env python3
"""Records files that release 0.2.0 writes, but cannot read: record-unreadable.py PROGRAMS

PROGRAMS is the directory that `.ci/build-release caae45e` prints. Each archive has the data
directory of a single node, and a backup.
"""

import socket
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[2] / "client/python"))
from quorate._protocol import frames

SERVER, CLI = (Path(sys.argv[1], name) for name in ("quorate-server", "quorate"))


class Node:
    def __init__(self, directory):
        with socket.create_server(("127.0.0.1", 0)) as free:
            host, port = free.getsockname()
        flags = f"--initial-cluster 1=recorded.invalid:7412 --listen {host}:{port} --end-with-stdin"
        flags += f" --peer-listen {host}:0 --admin-listen {host}:0 --log-level error --data-dir"
        self.process = subprocess.Popen([SERVER, *flags.split(), directory], stdin=subprocess.PIPE)
        self.cli = [CLI, "--server", f"{host}:{port}"]
        while subprocess.run([*self.cli, "ready"], capture_output=True, check=False).returncode:
            assert self.process.poll() is None
        self.socket = socket.create_connection((host, port))

    def ask(self, line, session=None):
        self.socket.sendall(frames.encode(1, line.encode().split(), session))
        buffer = bytearray()
        while not (frame := frames.take_frame(buffer)):
            buffer += self.socket.recv(1 << 20)
        assert not isinstance(frame.reply, Exception), frame.reply
        return frame.reply

    def stop(self):
        self.process.terminate()
        self.process.wait()


def long_reply(node, session, out):
    for n in range(3):
        node.ask(f"SETRANGE a{n} 5999999 {n}")
    node.ask("EXEC 0" + "".join(f" 3 RENAME a{n} b{n} 2 GET b{n}" for n in range(3)), (session, 1, 1))
    # `snapshot save` notices the long row, but salvage does not.
    node.stop()
    subprocess.run([SERVER, "salvage", out / "directory", out / "backup"], check=True)
    node = Node(out / "directory")
    node.ask("SNAPSHOT")
    return node


def last_sequence(node, session, out):
    node.ask("INCR n", (session, 2**64 - 1, 2**64 - 1))
    node.ask(f"SESSION CLOSE {session}")
    subprocess.run([*node.cli, "snapshot", "save", out / "backup"], check=True)
    return node


for name, spoil in (("long-reply", long_reply), ("last-sequence", last_sequence)):
    with tempfile.TemporaryDirectory() as scratch:
        out = Path(scratch)
        node = Node(out / "directory")
        node.ask("SET early 1")
        node.ask("PUB jobs work")
        node = spoil(node, node.ask("SESSION OPEN")[0], out)
        node.ask("SET late 2")
        node.stop()
        for path in out.iterdir():
            assert subprocess.run([SERVER, "check", path], check=False).returncode, f"{path} is readable"
        with open(HERE / f"{name}.tar.gz", "xb") as archive:
            tar = ["tar", "--owner=0", "--group=0", "--numeric-owner", "--sort=name", "--exclude=LOCK", "-cz"]
            subprocess.run([*tar, "-C", out, "."], stdout=archive, check=True)
