"""Cuts one node off from the other nodes, while clients still reach it. Needs Linux."""

import contextlib
import os
import socket
import struct
from collections.abc import Iterator
from pathlib import Path

from nodes import Cluster, Node
from proxy import Proxy

# From sock_diag(7) and netlink(7).
_NETLINK_SOCK_DIAG = 4
_SOCK_DIAG_BY_FAMILY = 20
_NLM_F_REQUEST = 1
_ANY = 0xFFFF_FFFF
_HEADER = struct.Struct("=IHH8x")
_REQUEST = struct.Struct("=BB2xI36s4xII")
_ADDRESSES = struct.Struct("!HH16s16s")
_INODE_OF_REPLY = struct.Struct("=68xI")


def _inode_of_other_end(accepted: socket.socket) -> int | None:
    """On a busy machine, reading all of /proc/net/tcp would stall the proxy for seconds."""
    (source, source_port), (target, target_port) = accepted.getpeername(), accepted.getsockname()
    addresses = _ADDRESSES.pack(source_port, target_port, socket.inet_aton(source), socket.inet_aton(target))
    request = _REQUEST.pack(socket.AF_INET, socket.IPPROTO_TCP, _ANY, addresses, _ANY, _ANY)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
        kernel.send(_HEADER.pack(_HEADER.size + len(request), _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST) + request)
        reply = kernel.recv(8192)
    _, kind, _ = _HEADER.unpack_from(reply)
    return _INODE_OF_REPLY.unpack_from(reply, _HEADER.size)[0] if kind == _SOCK_DIAG_BY_FAMILY else None


def _has_opened(node: Node, accepted: socket.socket) -> bool:
    """Asks the kernel whether the node has the other end, because TLS hides the node's greeting."""
    try:
        other_end = f"socket:[{_inode_of_other_end(accepted)}]"
        descriptors = list(Path(f"/proc/{node.pid}/fd").iterdir())
    except OSError:
        return False
    for descriptor in descriptors:
        with contextlib.suppress(OSError):
            if os.readlink(descriptor) == other_end:
                return True
    return False


class PeerProxy(Proxy):
    """Loses the bytes of all connections to or from `cut_node`."""

    def __init__(self, node_port: int) -> None:
        self.cut_node: Node | None = None
        self._is_opened_by: dict[tuple[socket.socket, Node], bool] = {}
        super().__init__(node_port)

    def _crosses_cut(self, accepted: socket.socket) -> bool:
        node = self.cut_node
        if node is None:
            return False
        if node.peer_port == self._node_port:
            return True
        if (accepted, node) not in self._is_opened_by:
            self._is_opened_by[accepted, node] = _has_opened(node, accepted)
        return self._is_opened_by[accepted, node]

    def _forward(self, source: socket.socket, target: socket.socket, is_reply: bool) -> None:
        self.is_cut = self._crosses_cut(target if is_reply else source)
        super()._forward(source, target, is_reply)


@contextlib.contextmanager
def cut_off(cluster: Cluster, node: Node) -> Iterator[None]:
    for proxy in cluster.peer_proxies.values():
        proxy.cut_node = node
    try:
        yield
    finally:
        for proxy in cluster.peer_proxies.values():
            proxy.cut_node = None
