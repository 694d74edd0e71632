"""Cuts one node off from the other nodes, while clients still reach it. Needs Linux."""

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path

from nodes import Cluster, Node
from proxy import Proxy


def _has_opened(node: Node, accepted: socket.socket) -> bool:
    """Asks the kernel whether the node has the other end, because TLS hides the node's greeting."""
    try:
        local_port = f":{accepted.getpeername()[1]:04X}"
        remote_port = f":{accepted.getsockname()[1]:04X}"
        descriptors = list(Path(f"/proc/{node.pid}/fd").iterdir())
    except OSError:
        return False
    open_files = set()
    for descriptor in descriptors:
        with contextlib.suppress(OSError):
            open_files.add(os.readlink(descriptor))
    for row in Path("/proc/net/tcp").read_text().splitlines():
        columns = row.split()
        if columns[1].endswith(local_port) and columns[2].endswith(remote_port):
            return f"socket:[{columns[9]}]" in open_files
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
