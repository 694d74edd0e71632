"""The health of an app, and the HTTP server for its probes."""

import contextlib
import os
import re
import selectors
import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from .._errors import UsageError

_ADDRESS = re.compile(r"(?:\[(.+)\]|([^:/]*)):([0-9]{1,5})")
_CLIENT_TIMEOUT = 5.0
_ACCEPT_PAUSE = 0.1

Probe = Callable[[], str | None]
"""Returns the reason why it fails, or None."""

_listeners: set[socket.socket] = set()


@dataclass(frozen=True, kw_only=True)
class Health:
    """What `App.health` has found."""

    alive: bool
    """False if the process should be restarted. An outage or a long job leaves it True."""
    ready: bool
    """True if the app is alive, has set up its topics, reaches the cluster, and is not stopping."""
    reason: str | None = None
    """Why the app is not ready."""


@contextlib.contextmanager
def serving_probes(address: str, probes: dict[str, Probe]) -> Iterator[None]:
    """Answers in threads of its own, so that busy handlers delay no probe."""
    stop_reader, stop_writer = socket.socketpair()
    with stop_reader, stop_writer, _listen(address) as listener:
        arguments = listener, stop_reader, _answerer(probes)
        thread = threading.Thread(target=_accept, args=arguments, name="quorate-health", daemon=True)
        thread.start()
        _listeners.add(listener)
        try:
            yield
        finally:
            # A forked child must not stop the thread of its parent.
            if listener in _listeners:
                stop_writer.send(b"\0")
                thread.join()
                _listeners.remove(listener)


def _close_listeners() -> None:
    """A child, such as that of a process pool, can outlive the app, and would keep its port."""
    while _listeners:
        _listeners.pop().close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_listeners)


def _listen(address: str) -> socket.socket:
    parts = _ADDRESS.fullmatch(address) if isinstance(address, str) else None
    if not parts or int(parts[3]) > 65_535:
        raise UsageError(f"health_address must be like ':8080' or '127.0.0.1:8080', not {address!r}")
    host = parts[1] or parts[2]
    # The address of a pod may be of either family.
    is_dual = not host and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual or parts[1] else socket.AF_INET
    try:
        return socket.create_server((host, int(parts[3])), family=family, dualstack_ipv6=is_dual)
    except OSError as error:
        raise UsageError(f"cannot listen on the health_address {address!r}: {error}") from None


def _accept(listener: socket.socket, stop: socket.socket, answer: Callable[[socket.socket], None]) -> None:
    listener.setblocking(False)
    with selectors.DefaultSelector() as selector:
        selector.register(listener, selectors.EVENT_READ)
        selector.register(stop, selectors.EVENT_READ)
        _accept_until_stop(listener, stop, selector, answer)


def _accept_until_stop(
    listener: socket.socket,
    stop: socket.socket,
    selector: selectors.BaseSelector,
    answer: Callable[[socket.socket], None],
) -> None:
    while not any(key.fileobj is stop for key, _ in selector.select()):
        if listener.fileno() < 0:
            # This greenlet has survived a fork. If it ended, gevent would print an error.
            threading.Event().wait()
        try:
            connection, _ = listener.accept()
            threading.Thread(target=answer, args=[connection], name="quorate-probe", daemon=True).start()
        except OSError, RuntimeError:
            # The process lacks descriptors or threads, or the client has left.
            threading.Event().wait(_ACCEPT_PAUSE)


def _answerer(probes: dict[str, Probe]) -> Callable[[socket.socket], None]:
    # This import is slow, and most programs serve no probes.
    from http.server import BaseHTTPRequestHandler

    class Request(BaseHTTPRequestHandler):
        timeout = _CLIENT_TIMEOUT

        def do_GET(self) -> None:
            status, text = 404, f"use {' or '.join(probes)}"
            if probe := probes.get(self.path.partition("?")[0]):
                reason = probe()
                status, text = (503, reason) if reason else (200, "ok")
            body = f"{text}\n".encode(errors="replace")
            self.send_response_only(status)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

        def do_HEAD(self) -> None:
            self.do_GET()

        def do_OPTIONS(self) -> None:
            self.do_GET()

        def log_message(self, format: str, *args: object) -> None:
            pass

    def answer(connection: socket.socket) -> None:
        no_server: Any = None
        with connection, contextlib.suppress(OSError):
            Request(connection, None, no_server)

    return answer
