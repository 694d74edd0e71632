"""What a test of an example has: nodes, a client, programs, and the functions that they call."""

import binascii
import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import socketserver
import subprocess
import tempfile
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar

import quorate
from nodes import (
    PATIENCE,
    Cluster,
    Node,
    clean_environment,
    fields,
    free_port,
    in_thread,
    poll,
    release_ports,
)

from . import ROOT
from .examples import Example
from .languages import Commands

SHARDS = 4
_TAG_OF_EACH_SHARD = "{b}", "{c}", "{d}", "{a}"


class OutsideError(Exception):
    """Makes the call of a program fail."""


class _Outside(socketserver.ThreadingTCPServer):
    """Runs the functions that a program calls in the place of the reader's code."""

    daemon_threads = True

    def __init__(self, functions: dict[str, Callable[..., object]]) -> None:
        super().__init__(("127.0.0.1", 0), _Call)
        self.functions = functions
        self.faults: list[Exception] = []


class _Call(socketserver.StreamRequestHandler):
    server: _Outside

    def handle(self) -> None:
        if not (line := self.rfile.readline()):
            return
        name, *arguments = json.loads(line)
        try:
            reply = f"+{self.server.functions[name](*arguments)}"
        except Exception as error:
            if not isinstance(error, OutsideError):
                self.server.faults.append(error)
            reply = f"-{error}"
        self.wfile.write(reply.encode())


class Program:
    """A running example."""

    def __init__(self, command: list[str], variables: dict[str, str], directory: Path) -> None:
        self._out, self._errors = directory / "out", directory / "errors"
        with self._out.open("w") as out, self._errors.open("w") as errors:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=out, stderr=errors, env=variables
            )

    def lines(self) -> list[str]:
        """Returns the whole lines that it has printed so far."""
        return self._out.read_text().split("\n")[:-1]

    def until(self, what: str, probe: Callable[[], object]) -> None:
        """Like `poll`, but fails at once if the program has ended, and shows its output."""
        try:
            poll(what, lambda: self._process.poll() is not None or probe())
            assert self._process.poll() is None or probe(), f"the program has ended before: {what}"
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self._report()}") from None

    def until_printed(self, beginning: str, times: int = 1) -> None:
        self.until(beginning, lambda: sum(line.startswith(beginning) for line in self.lines()) >= times)

    def check_output(self, shown: list[str]) -> None:
        self.until("the output", lambda: len(self.lines()) >= len(shown))
        pattern = re.escape("\n".join(shown)).replace("…", ".+")
        assert re.fullmatch(pattern, "\n".join(self.lines())), f"the page shows {shown}\n{self._report()}"

    def wait(self) -> None:
        self.until("the end", lambda: self._process.poll() is not None)
        assert self._process.returncode == 0, self._report()

    def stop(self) -> None:
        """Checks that the program ends well at SIGTERM."""
        self._process.terminate()
        self.wait()

    def stop_with_many_signals(self) -> None:
        """Repeats SIGTERM until the end, so that a copy arrives in each part of the clean-up."""

        def has_ended() -> bool:
            for _ in range(100):
                self._process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    self._process.wait(0.0002)
            return self._process.poll() is not None

        self.until("the end", has_ended)
        self.wait()

    def kill(self) -> None:
        self._process.kill()
        self._process.wait(PATIENCE)

    def _report(self) -> str:
        written = self._out.read_text() + self._errors.read_text()[-4000:]
        return f"The exit code is {self._process.poll()}. The program has written:\n{written}"


class Stage(unittest.TestCase):
    """Each test has a new cluster: five nodes if its name has `safety`, and otherwise one."""

    build: ClassVar[Callable[[Path], Commands]]
    _commands: ClassVar[Commands]

    @classmethod
    def setUpClass(cls) -> None:
        # Go takes a package from its cache only if the path is the same as in the last run.
        directory = Path(
            os.environ.get("CARGO_TARGET_DIR", ROOT / "target"), "manual", cls.__name__
        ).resolve()
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        cls._commands = cls.build(directory)

    def setUp(self) -> None:
        self.addCleanup(release_ports)
        self._server = os.environ["QUORATE_SERVER"]
        size = 5 if "safety" in self.id() else 1
        # With this timeout, a busy machine causes no election.
        flags = ["--min-election-timeout=1s"] if size > 1 else []
        self.cluster = Cluster(self._server, *flags, size=size, shards=SHARDS)
        self.addCleanup(self.cluster.close)
        self._nodes = list(self.cluster.nodes)
        self._http_address = f"127.0.0.1:{free_port()}"
        self.q = quorate.connect(self._url(), strict=True)
        self.addCleanup(self.q.close)

    def _url(self) -> str:
        return "quorate://" + ",".join(node.address for node in self._nodes)

    def start(
        self, example: Example, *, as_shown: bool = True, **functions: Callable[..., object]
    ) -> Program:
        """With `as_shown`, it must have printed what the page shows when the test ends."""
        variables = clean_environment() | {"QUORATE_URL": self._url(), "QUORATE_SERVER_BINARY": self._server}
        variables["HTTP_ADDRESS"] = self._http_address
        variables["HTTP_PORT"] = self._http_address.partition(":")[2]
        if functions:
            outside = _Outside(functions)
            in_thread(lambda: outside.serve_forever(0.02))
            self.addCleanup(lambda: self.assertEqual(outside.faults, []))
            self.addCleanup(outside.server_close)
            self.addCleanup(outside.shutdown)
            variables["OUTSIDE_PORT"] = str(outside.server_address[1])
        directory = Path(tempfile.mkdtemp(dir=self.cluster.directory))
        program = Program(self._commands[example.name], variables, directory)
        self.addCleanup(program.kill)
        if as_shown and example.output:
            self.addCleanup(program.check_output, example.output)
        return program

    def finish(
        self, example: Example, *, as_shown: bool = True, **functions: Callable[..., object]
    ) -> list[str]:
        """Runs a program that ends by itself, and returns its lines."""
        program = self.start(example, as_shown=as_shown, **functions)
        program.wait()
        return program.lines()

    def aim_at_leader(self, tag: str) -> Callable[[], None]:
        """Makes later programs use the leader of this tag's shard. The result kills that node."""
        shard = binascii.crc_hqx(tag.encode(), 0) % 16384 * SHARDS // 16384

        def leader() -> Node | None:
            rows = map(fields, fields(self.cluster.call("STATUS"))["shards"])
            number = next((row["leader"] for row in rows if row["shard"] == shard), None)
            return self.cluster.nodes[number - 1] if number else None

        node = poll("the leader", leader)
        self._nodes.sort(key=lambda each: each is not node)
        return lambda: node.signal(signal.SIGKILL)

    def save_backup(self) -> Callable[[], None]:
        """The result replaces the data of the only node by this backup."""
        (node,) = self._nodes
        backup, data = self.cluster.directory / "backup", self.cluster.directory / "node1"

        def run(*command: str | Path) -> None:
            done = subprocess.run(command, capture_output=True, text=True, env=clean_environment())
            assert done.returncode == 0, done.stderr

        def restore() -> None:
            node.signal(signal.SIGKILL)
            shutil.rmtree(data)
            members = f"--initial-cluster=1=127.0.0.1:{node.peer_port}"
            run(self._server, "restore", backup, f"--data-dir={data}", "--node-id=1", members)
            node.start()
            self.cluster.wait_until_ready()

        run(Path(self._server).with_name("quorate"), f"--server={node.address}", "snapshot", "save", backup)
        return restore

    def request(self, path: str) -> http.client.HTTPResponse:
        """Returns the status and the headers from the program that listens on port 8080."""
        with contextlib.closing(http.client.HTTPConnection(self._http_address, timeout=PATIENCE)) as app:
            app.request("GET", path)
            with app.getresponse() as response:
                return response

    def probe(self, path: str) -> int:
        return self.request(path).status

    def info(self, topic: str) -> dict[str, Any]:
        return dict(self.q.call("QINFO", topic) or {"messages": 0})

    def bodies(self, topic: str) -> list[Any]:
        """Returns the JSON values of a topic's jobs, the oldest first."""
        return [json.loads(info.body) for info in self.q.jobs(topic)]

    def take(self, topic: str) -> list[Any]:
        """Acknowledges the jobs that a worker could run now, and returns their JSON values."""
        messages = self.q.fetch(topic, count=10)
        self.q.ack(*messages)
        return [json.loads(message.body) for message in messages]

    def holders(self, lock: str) -> list[dict[str, Any]]:
        return list(self.q.call("LOCKINFO", lock)["holders"])
