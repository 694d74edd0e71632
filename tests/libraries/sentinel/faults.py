"""The states of node 1, which is the first Sentinel of all applications.

A failed node returns only when all instances write again.
"""

import contextlib
import signal
import time

from applications import Applications
from nodes import Cluster, Node, ReplyError, poll
from partition import cut_off
from sentinels import named_node

# Jedis, the slowest client, connects to a Sentinel again after 5 s.
WITHOUT_MAJORITY_SECONDS = 6


def choose_master(cluster: Cluster, is_first: bool) -> Node:
    """Restarts the master if needed. The lowest id among the other nodes follows it."""

    def attempt() -> Node | None:
        master = named_node(cluster.nodes)
        if (master is cluster.nodes[0]) == is_first:
            return master
        master.signal(signal.SIGTERM)
        named_node([node for node in cluster.nodes if node is not master])
        master.start()
        return None

    return poll("the master changes", attempt)


def _use_master(cluster: Cluster, applications: Applications, is_first: bool) -> Node:
    master = choose_master(cluster, is_first)
    applications.wait_for_progress()
    return master


def _accepts_login(node: Node) -> bool:
    """A node that is cut off trusts its copy of the users only for some seconds."""
    with contextlib.suppress(OSError, ReplyError):
        return node.call(*node.login) == "OK"
    return False


def _wait_until_noticed(cluster: Cluster) -> None:
    first, *others = cluster.nodes
    poll("the node notices that it is cut off", lambda: not first.is_ready())
    named_node(others)


def _start_without_majority(node: Node) -> None:
    def starts() -> int:
        return node.log.read_text().count(f"node {node.number} starts")

    before = starts()
    node.start()
    poll("the node has loaded its data", lambda: starts() > before)


def master_cut_off(cluster: Cluster, applications: Applications) -> None:
    first = _use_master(cluster, applications, is_first=True)
    with cut_off(cluster, first):
        _wait_until_noticed(cluster)
        applications.wait_for_progress()
        if cluster.ca_file:
            poll("the node refuses logins", lambda: not _accepts_login(first))
        applications.start_instances()


def sentinel_cut_off(cluster: Cluster, applications: Applications) -> None:
    first = cluster.nodes[0]
    _use_master(cluster, applications, is_first=False)
    with cut_off(cluster, first):
        _wait_until_noticed(cluster)
        applications.check_old_and_new_instances()
        first.signal(signal.SIGKILL)
        _start_without_majority(first)
        applications.check_old_and_new_instances()


def killed(cluster: Cluster, applications: Applications) -> None:
    first = _use_master(cluster, applications, is_first=True)
    first.signal(signal.SIGKILL)
    named_node(cluster.nodes[1:])
    applications.check_old_and_new_instances()
    first.start()


def loading(cluster: Cluster, applications: Applications) -> None:
    first = _use_master(cluster, applications, is_first=True)
    first.signal(signal.SIGKILL)
    with first.loading():
        named_node(cluster.nodes[1:])
        applications.check_old_and_new_instances()


def back_without_master(cluster: Cluster, applications: Applications) -> None:
    master = _use_master(cluster, applications, is_first=False)
    first, second = (node for node in cluster.nodes if node is not master)
    # The master goes last, so that no node announces another one.
    for node in (first, second, master):
        node.signal(signal.SIGKILL)
    # Both nodes run for a while without a majority, so that clients find them without a master.
    with cut_off(cluster, first):
        _start_without_majority(first)
        _start_without_majority(second)
        time.sleep(WITHOUT_MAJORITY_SECONDS)
    named_node([first, second])
    # This client stays with the dead master until that returns, as the guide says.
    with applications.without("lettuce-master-replica"):
        applications.check_old_and_new_instances()
    master.start()


def rolling_restart(cluster: Cluster, applications: Applications) -> None:
    """Like an operator, this waits only for the nodes, and not for the applications."""
    for node in cluster.nodes:
        node.signal(signal.SIGTERM)
        node.start()
        cluster.wait_until_ready()
    named_node(cluster.nodes)
    applications.check_old_and_new_instances()


FAULTS = {
    fault.__name__: fault
    for fault in (master_cut_off, sentinel_cut_off, back_without_master, killed, loading, rolling_restart)
}
