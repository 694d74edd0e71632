#!/usr/bin/env python3
"""Runs the session of the README with the `quorate-server` and `quorate` in PATH.

The arguments, such as `chroot DIRECTORY`, go before both programs. The README's ports must be free.
"""

import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

README = (Path(__file__).parents[3] / "README.md").read_text(encoding="utf-8")
PREFIX = sys.argv[1:]
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}


def block(command):
    return README.split(f"$ {command}\n")[1].split("```")[0].splitlines()


def mask(line):
    """Removes the numbers that differ in each run."""
    return re.sub(r"\d{4,}|(conn|held|client):.*", r"\1#", line.rstrip())


def quorate(*arguments):
    return subprocess.run([*PREFIX, "quorate", *arguments], capture_output=True, text=True, check=False)


def type_session(nc):
    replies = {}
    for line in block("nc 127.0.0.1 7411"):
        if line[0].isupper():
            print(line, file=nc.stdin, flush=True)
        else:
            replies[line] = nc.stdout.readline().rstrip()
            assert mask(replies[line]) == mask(line), (line, replies[line])
    typed, shown = [], []
    for line in block("redis-cli -p 7421"):
        _, prompt, text = line.rpartition("> ")
        (typed if prompt else shown).append(re.sub(r"\d{4,}", lambda n: replies.get(n[0], n[0]), text))
    output = subprocess.check_output(["redis-cli", "-p", "7421", "--no-raw"], input="\n".join(typed), text=True)
    assert output.splitlines() == shown, (shown, output)


def check(cluster):
    for line in cluster.stdout:
        if line.startswith("Status page"):
            break
    while quorate("--server=127.0.0.1:7411,127.0.0.1:7421,127.0.0.1:7431", "ready").returncode:
        assert cluster.poll() is None, "the cluster has ended"
        time.sleep(0.1)
    with subprocess.Popen(["nc", "127.0.0.1", "7411"], **PIPES) as nc:
        try:
            type_session(nc)
        finally:
            nc.kill()
    # An error in Luau is an exception of C++, so this needs a correctly linked runtime.
    script = quorate("EVAL", "assert(not pcall(error, 'x')) return redis.call('GET', KEYS[1])", "1", "greeting")
    assert script.stdout == "hi\n", script


signal.signal(signal.SIGALRM, signal.default_int_handler)
signal.alarm(180)
with (
    tempfile.TemporaryDirectory() as data,
    subprocess.Popen([*PREFIX, "quorate-server", "dev", "--data-dir", data], **PIPES) as dev,
):
    try:
        check(dev)
    finally:
        dev.terminate()
        dev.communicate()
