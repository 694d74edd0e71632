"""What an application is told about the Sentinels, and what they answer."""

import contextlib
from dataclasses import dataclass
from pathlib import Path

from nodes import Node, ReplyError, poll

MASTER = "quorate"


@dataclass
class Settings:
    sentinels: list[str]
    ca_file: Path | None = None
    user: str = ""
    password: str = ""


def named_node(nodes: list[Node]) -> Node:
    """Waits until all these nodes name the same one of them."""

    def probe() -> Node | None:
        with contextlib.suppress(OSError, ReplyError):
            answers = [node.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER) for node in nodes]
            for node in nodes:
                if all(answer == node.address.split(":") for answer in answers):
                    return node
        return None

    return poll("the nodes name the same node", probe)


def addresses(nodes: list[Node], first: Node) -> list[str]:
    """Clients ask in this order, so it is hardest for them if the first node fails."""
    return [first.address] + [node.address for node in nodes if node is not first]
