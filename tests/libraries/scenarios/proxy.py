"""A TCP proxy in front of a node, which loses replies or all traffic on request."""

import contextlib
import selectors
import socket
import struct
import threading
import time
import zlib


class Proxy:
    def __init__(self, node_port: int) -> None:
        self.is_cut = False
        """While it is set, all bytes vanish. Later, a connection that lost some is closed."""
        self.replies_to_drop = 0
        """So many times, the next bytes from the node are lost, and their connection is closed."""
        self.seconds_per_byte = 0.0
        self.reply_delay = 0.0
        self.connections = 0
        self._node_port = node_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._is_closed = False
        # TCP delivers nothing behind a gap.
        self._with_gap: set[socket.socket] = set()
        self._must_forget = False
        self._forgotten: list[socket.socket] = []
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._listener, selectors.EVENT_READ)
        self._thread = threading.Thread(target=self._serve, daemon=True)
        self._thread.start()

    @property
    def has_lost_bytes(self) -> bool:
        return bool(self._with_gap)

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()

    def forget_connections(self) -> None:
        """Ends the present connections for the node. The client learns nothing of it."""
        self._must_forget = True

    def _forget(self) -> None:
        self._must_forget = False
        for end, _, is_node in [key.data for key in self._selector.get_map().values() if key.data]:
            self._selector.unregister(end)
            if is_node:
                end.close()
            else:
                self._forgotten.append(end)

    def _serve(self) -> None:
        while not self._is_closed:
            if self._must_forget:
                self._forget()
            for key, _ in self._selector.select(0.02):
                if key.data is None:
                    self._accept()
                else:
                    self._forward(*key.data)
        for key in list(self._selector.get_map().values()):
            (key.data[0] if key.data else self._listener).close()
        for end in self._forgotten:
            end.close()
        self._selector.close()

    def _accept(self) -> None:
        client, _ = self._listener.accept()
        try:
            node = socket.create_connection(("127.0.0.1", self._node_port))
        except OSError:
            client.close()
            return
        self.connections += 1
        for source, target in ((client, node), (node, client)):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._selector.register(source, selectors.EVENT_READ, (source, target, source is node))

    def _filter_requests(self, client: socket.socket, data: bytes) -> bytes:
        """Returns the bytes that the node gets."""
        return data

    def _forward(self, source: socket.socket, target: socket.socket, is_reply: bool) -> None:
        if source.fileno() < 0:
            return
        with contextlib.suppress(OSError):
            data = source.recv(1 << 16)
            if data and is_reply and self.replies_to_drop:
                self.replies_to_drop -= 1
            elif data and self.is_cut:
                self._with_gap.add(source)
                return
            elif data and source not in self._with_gap:
                if is_reply and self.reply_delay:
                    time.sleep(self.reply_delay)
                target.sendall(data if is_reply else self._filter_requests(source, data))
                if self.seconds_per_byte:
                    time.sleep(len(data) * self.seconds_per_byte)
                return
        for end in (source, target):
            self._selector.unregister(end)
            end.close()


_HEADER_BYTES = 24
_BYTES_OF_FLAGS = {1: 24, 2: 8, 4: 1}
# Rust sends an opcode in place of the name of a command.
_NAMES_OF_OPCODES = {17: ["FETCH"], 78: ["PING"], 130: ["READY"], 171: ["QSERVE"]}
_ERROR_CODES = {"ERR": 0, "CLUSTERDOWN": 1, "BUSY": 3, "OOM": 16}


def _name_of_opcode(frame: bytes) -> list[str]:
    return [*_NAMES_OF_OPCODES.get(int.from_bytes(frame[16:18], "little"), [])]


def error_fields(code: str, cause: str, text: str) -> bytes:
    """Returns the body of the frame with which a node explains an error after CLIENT CAUSES ON."""
    words = "code", code, "text", text, "cause", cause, "command"
    strings = b"".join(struct.pack("<BI", 3, len(word)) + word.encode() for word in words)
    return struct.pack("<BI", 6, 4) + strings + b"\0"


class _FrameProxy(Proxy):
    """Looks at each binary request."""

    def __init__(self, node_port: int) -> None:
        self._incomplete: dict[socket.socket, bytearray] = {}
        super().__init__(node_port)

    def _passes(self, client: socket.socket, frame: bytes) -> bool:
        raise NotImplementedError

    def _filter_requests(self, client: socket.socket, data: bytes) -> bytes:
        # The buffer grows in place. A copy for each piece of a large frame would delay all proxies.
        buffer, passed = self._incomplete.setdefault(client, bytearray()), b""
        buffer += data
        while len(buffer) >= (size := _HEADER_BYTES + int.from_bytes(buffer[4:8], "little")):
            frame = bytes(buffer[:size])
            del buffer[:size]
            if self._passes(client, frame):
                passed += frame
        return passed


class RefusingProxy(_FrameProxy):
    """Answers the binary requests that contain `marker` with an error that is hard to provoke."""

    def __init__(self, node_port: int, marker: str, code: str, text: str, cause: str = "") -> None:
        self.is_refusing = True
        self.refusals = 0
        self._marker = marker.encode()
        self._error = struct.pack("<BBI", 4, _ERROR_CODES[code], len(text)) + text.encode()
        self._fields = error_fields(code, cause, text) if cause else None
        self._with_causes: set[socket.socket] = set()
        super().__init__(node_port)

    def _passes(self, client: socket.socket, frame: bytes) -> bool:
        if b"CAUSES" in frame:
            self._with_causes.add(client)
        is_marked = self._marker in frame or _name_of_opcode(frame) == [self._marker.decode()]
        if not (self.is_refusing and is_marked):
            return True
        kind, body = (5, self._fields) if self._fields and client in self._with_causes else (2, self._error)
        header = struct.pack("<BBBBI8s4x", 0xB5, 1, kind, 0, len(body), frame[8:16])
        checksum = zlib.crc32(header + bytes(4) + body)
        client.sendall(header + struct.pack("<I", checksum) + body)
        self.refusals += 1
        return False


class RecordingProxy(_FrameProxy):
    """Keeps the arguments of each binary request."""

    def __init__(self, node_port: int) -> None:
        self.requests: list[list[str]] = []
        super().__init__(node_port)

    def _passes(self, client: socket.socket, frame: bytes) -> bool:
        at = _HEADER_BYTES + sum(size for flag, size in _BYTES_OF_FLAGS.items() if frame[3] & flag) + 4
        words = _name_of_opcode(frame)
        while at < len(frame):
            end = at + 4 + int.from_bytes(frame[at : at + 4], "little")
            words.append(frame[at + 4 : end].decode(errors="replace"))
            at = end
        self.requests.append(words)
        return True
