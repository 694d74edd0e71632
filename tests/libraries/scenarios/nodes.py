"""Clusters of real nodes, and a plain RESP client that looks at them without a client library."""

import contextlib
import functools
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import IO, Any, TypeVar

from proxy import Proxy

T = TypeVar("T")
U = TypeVar("U")

PATIENCE = 60.0
"""How long a test waits for a state. It is long because the machine may be busy."""

# Below the ports of outgoing connections, which could take the port of a node while it restarts.
# The tests in Rust take lower ones.
_PORTS = range(32_000, 32_768)
_PASSING_ERRORS = ("CLUSTERDOWN", "TRYAGAIN", "LOADING", "BUSY", "INDOUBT", "ERR the session of this")
_reservations: list[socket.socket] = []


def poll(what: str, probe: Callable[[], T | None], patience: float = PATIENCE) -> T:
    """Returns the first result of `probe` that is true."""
    deadline = time.monotonic() + patience
    while not (result := probe()):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {patience:g} s in vain for: {what}")
        time.sleep(0.02)
    return result


def in_thread(work: Callable[[], T]) -> Future[T]:
    """Unlike the thread of an executor, this one does not delay the end of the process."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def at_once(work: Callable[[T], U], items: Iterable[T]) -> list[U]:
    """Like `map`, with a thread for each item."""
    return [future.result() for future in [in_thread(functools.partial(work, item)) for item in items]]


def _reserve(port: int) -> bool:
    # The UDP port of the same number keeps other test processes away until this one ends.
    reservation = socket.socket(type=socket.SOCK_DGRAM)
    try:
        reservation.bind(("127.0.0.1", port))
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        reservation.close()
        return False
    _reservations.append(reservation)
    return True


def free_port(*offsets: int) -> int:
    """Returns a free port. The ports at these distances behind it are free too."""
    firsts = _PORTS[: len(_PORTS) - max(offsets, default=0)]
    for port in random.sample(firsts, len(firsts)):
        if all(_reserve(port + offset) for offset in (0, *offsets)):
            return port
    raise AssertionError("no port is free")


def release_ports() -> None:
    while _reservations:
        _reservations.pop().close()


def clean_environment() -> dict[str, str]:
    """The programs of Quorate would take these variables as their settings."""
    return {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}


class ReplyError(Exception):
    pass


def _read_reply(stream: IO[bytes]) -> Any:
    line = stream.readline().decode()
    if not line:
        raise ConnectionError("the node closed the connection")
    kind, text = line[0], line[1:-2]
    if kind == "-":
        raise ReplyError(text)
    if kind == "+":
        return text
    if kind == ":":
        return int(text)
    if int(text) < 0:
        return None
    if kind == "$":
        return stream.read(int(text) + 2)[:-2].decode()
    return [_read_reply(stream) for _ in range(int(text))]


def fields(reply: list[Any]) -> dict[str, Any]:
    """Converts a map of RESP2."""
    return dict(zip(reply[::2], reply[1::2], strict=True))


class Node:
    def __init__(self, number: int, directory: Path, port: int = 0) -> None:
        self.number = number
        self.port, self.peer_port, self.admin_port = port or free_port(), free_port(), free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.login: list[str] = []
        self.command: list[str] = []
        self.is_retired = False
        self.log = directory / f"node{number}.log"
        self._data = directory / f"node{number}"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        assert self._process, "the node was never started"
        return self._process.pid

    def start(self) -> None:
        assert not self.is_retired, "the cluster is closed"
        flags = [f"--node-id={self.number}", f"--data-dir={self._data}", f"--listen={self.address}"]
        flags += [f"--peer-listen=127.0.0.1:{self.peer_port}", f"--admin-listen=127.0.0.1:{self.admin_port}"]
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                self.command + flags,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env=clean_environment(),
            )

    @contextlib.contextmanager
    def loading(self) -> Iterator[None]:
        """Starts the stopped node, and holds its load: a pipe takes the place of a file."""
        path = self._data / "members"
        original = path.rename(self._data / ".original")
        os.mkfifo(path)
        self.start()
        # A pipe opens when it has a reader.
        with in_thread(lambda: path.open("wb")).result(PATIENCE) as pipe:
            original.rename(path)
            yield
            pipe.write(path.read_bytes())

    def signal(self, number: signal.Signals) -> None:
        """Waits until the process has ended or is frozen, unless the signal thaws it."""
        if self._process:
            self._process.send_signal(number)
            if number == signal.SIGSTOP and self._process.returncode is None:
                # On a busy machine, threads run on for a while. WNOWAIT allows a second freeze.
                os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            elif number != signal.SIGCONT:
                self._process.wait(PATIENCE)

    def call(self, *words: object) -> Any:
        with socket.create_connection(("127.0.0.1", self.port), 10) as sock, sock.makefile("rb") as stream:
            for command in filter(None, (self.login, words)):
                parts = [str(word).encode() for word in command]
                sock.sendall(
                    b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(p), p) for p in parts)
                )
                reply = _read_reply(stream)
        return reply

    def is_ready(self) -> bool:
        if self._process and self._process.poll() is not None:
            raise AssertionError(f"node {self.number} has ended:\n{self.log.read_text()[-2000:]}")
        with contextlib.suppress(OSError, ReplyError):
            return bool(self.call("READY") == "OK")
        return False


class Cluster:
    """Starts its nodes at once. A secure one needs the program `quorate` beside the server."""

    def __init__(
        self,
        server: str,
        *flags: str,
        size: int = 3,
        shards: int = 1,
        is_secure: bool = False,
        has_peer_proxies: bool = False,
        make_proxy: Callable[[int], Proxy] = Proxy,
    ) -> None:
        self.shards = shards
        self.directory = Path(tempfile.mkdtemp(prefix="quorate-"))
        self.ca_file = self.directory / "keys" / "ca.pem" if is_secure else None
        self.nodes = [Node(number, self.directory) for number in range(1, size + 1)]
        self.peer_proxies = {node: make_proxy(node.peer_port) for node in self.nodes if has_peer_proxies}
        """The other nodes reach a node through its proxy."""
        try:
            self._found(server, flags)
        except BaseException:
            self.close()
            raise

    def _found(self, server: str, flags: tuple[str, ...]) -> None:
        peers = {node: f"127.0.0.1:{node.peer_port}" for node in self.nodes}
        peers |= {node: proxy.address for node, proxy in self.peer_proxies.items()}
        members = ",".join(f"{node.number}={address}" for node, address in peers.items())
        command = [server, f"--initial-cluster={members}", f"--shards={self.shards}", *flags]
        secret = f"--secret-file={self.directory / 'keys' / 'secret'}"
        if self.ca_file:
            _output([server, "init", str(self.ca_file.parent), "--nodes=localhost"])
            command.append(secret)
            if len(self.nodes) == 1:
                # It then needs no --create-cluster.
                command.append("--initial-quorum=majority")
        for node in self.nodes:
            node.command = command
            node.start()
        self.wait_until_ready()
        if self.ca_file:
            tool = [str(Path(server).with_name("quorate")), f"--server={self.nodes[0].address}", secret]
            added = poll("a user", lambda: re.search("ops:([^@]+)@", _output([*tool, *_ADD_ADMIN], False)))
            for node in self.nodes:
                node.login = ["AUTH", "ops", added[1]]

    def close(self) -> None:
        for node in self.nodes:
            node.is_retired = True
            node.signal(signal.SIGKILL)
        for proxy in self.peer_proxies.values():
            proxy.close()
        shutil.rmtree(self.directory)

    def wait_until_ready(self) -> None:
        poll("all nodes are ready", lambda: all(node.is_ready() for node in self.nodes))

    def call(self, *words: object) -> Any:
        """Sends a command that may be repeated, until a node gives a final reply."""

        def attempt() -> list[Any] | None:
            try:
                return [random.choice(self.nodes).call(*words)]
            except ReplyError as error:
                if not str(error).startswith(_PASSING_ERRORS):
                    raise
            except OSError:
                pass
            return None

        return poll(f"a reply to {words[0]}", attempt)[0]

    def leader(self) -> Node:
        """Returns the leader of shard 0."""
        return self.nodes[int(poll("a leader", lambda: self.call("LEADER"))[0]) - 1]

    def terms(self) -> list[int]:
        """Returns the term of each shard, which rises with each change of its leader."""
        return [fields(shard)["term"] for shard in fields(self.call("STATUS"))["shards"]]

    def bodies(self, topic: str) -> list[str]:
        """Returns the messages that wait in a topic."""
        return [fields(message)["body"] for message in self.call("PEEK", topic, "COUNT", 1000)]

    def add_user(self, name: str, prefix: str, *rules: str) -> str:
        """Returns the login for a URL."""
        password = os.urandom(16).hex()
        self.call("ACL", "SETUSER", name, "on", f">{password}", f"~{prefix}*", "+@all", *rules)
        return f"{name}:{password}@"

    def problems(self, node: Node, login: str = "") -> list[dict[str, Any]]:
        return self.show("problems", node, login)

    def show(self, subject: str, node: Node, login: str = "") -> list[dict[str, Any]]:
        """Returns the list of `quorate show`. The default user is the administrator."""
        login = login or (":".join(node.login[1:]) + "@" if node.login else "")
        tool = str(Path(node.command[0]).with_name("quorate"))
        url = f"--url=quorate://{login}{node.address}"
        output = _output([tool, url, "--output=json", "show", subject])
        rows: list[dict[str, Any]] = json.loads(output)[subject]
        return rows

    def first_problem(self, kind: str, node: Node, login: str = "") -> dict[str, Any]:
        """Waits until the first problem is of this kind."""
        problems: list[dict[str, Any]] = []

        def is_first() -> bool:
            time.sleep(0.5)
            problems[:] = self.problems(node, login)
            return bool(problems) and problems[0]["kind"] == kind

        try:
            poll(f"a first problem of the kind {kind}", is_first)
        except AssertionError as error:
            raise AssertionError(f"{error}; the list is {problems}") from None
        return problems[0]


_ADD_ADMIN = ["user", "add", "ops", "--admin"]


def _output(command: list[str], check: bool = True) -> str:
    return subprocess.run(
        command, capture_output=True, text=True, check=check, env=clean_environment()
    ).stdout
