"""A non-blocking socket with its output buffer. Its runtime says when to read and write."""

import contextlib
import socket
import ssl
import struct
from collections.abc import Callable

from .._errors import Error, UnavailableError
from .._protocol.ports import Receiver

_CHUNK_BYTES = 256 << 10
# A read allocates its whole size, so only a full one is followed by a large one.
_SMALL_READ_BYTES, _LARGE_READ_BYTES = 64 << 10, 1 << 20
_WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class SocketWire:
    def __init__(self, receiver: Receiver, on_change: Callable[[SocketWire], None]) -> None:
        """`on_change` is called when the wire opens or closes, or its backlog begins or ends."""
        self.fd = -1
        self.is_closed = False
        self._socket: socket.socket | None = None
        self._output = bytearray()
        self._read_bytes = _SMALL_READ_BYTES
        self._receiver = receiver
        self._on_change = on_change

    @property
    def backlog(self) -> int:
        return len(self._output)

    def dialed(self, result: socket.socket | Error) -> None:
        if isinstance(result, Error):
            if not self.is_closed:
                self._receiver.wire_failed(result)
        elif self.is_closed:
            result.close()
        else:
            result.setblocking(False)
            self._socket, self.fd = result, result.fileno()
            self._on_change(self)
            self._receiver.wire_opened()

    def write(self, data: bytes) -> None:
        if self._output:
            self._output += data
            return
        sent = self._send(data if len(data) <= _CHUNK_BYTES else memoryview(data))
        if sent < len(data):
            self._output += memoryview(data)[sent:]
            self._on_change(self)

    def discard_unsent(self) -> None:
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            self._on_change(self)
            self.close_descriptor()

    def close_descriptor(self) -> None:
        """Sends nothing, so a forked child leaves the connection of its parent intact."""
        self.is_closed = True
        sock, self._socket = self._socket, None
        if sock is not None:
            sock.close()

    def on_readable(self) -> None:
        while (sock := self._socket) is not None:
            try:
                data = sock.recv(self._read_bytes)
            except _WOULD_BLOCK:
                return
            except OSError as error:
                self._receiver.wire_failed(UnavailableError(error.strerror or str(error)))
                return
            if not data:
                self._receiver.wire_failed(UnavailableError("the node closed the connection"))
                return
            self._read_bytes = _SMALL_READ_BYTES if len(data) < _SMALL_READ_BYTES else _LARGE_READ_BYTES
            self._receiver.wire_received(data)
            if not (self._socket and isinstance(sock, ssl.SSLSocket) and sock.pending()):
                return

    def on_writable(self) -> None:
        if sent := self._send(self._output):
            del self._output[:sent]
            if not self._output:
                self._on_change(self)
            self._receiver.wire_progressed()

    def _send(self, data: bytes | bytearray | memoryview) -> int:
        """Returns how many bytes need not be sent any more."""
        sent = 0
        while sent < len(data) and self._socket is not None:
            try:
                sent += self._socket.send(data[sent : sent + _CHUNK_BYTES])
            except _WOULD_BLOCK:
                break
            except OSError:
                # The next read reports the end, after the node's goodbye with the reason.
                return len(data)
        return sent
