"""The faults. Each scenario returns what it has counted."""

import signal
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from driver import Driver
from load import Load
from nodes import Cluster, Node, fields, poll
from proxy import Proxy


class Stage:
    """What one scenario uses. Its names and its user are its own, so scenarios share a cluster."""

    def __init__(self, cluster: Cluster, command: list[str], name: str, cleanup: ExitStack) -> None:
        self.cluster = cluster
        self.name = name
        self.leader = cluster.leader()
        self.followers = [node for node in cluster.nodes if node is not self.leader]
        self._command = command
        self._cleanup = cleanup

    def proxy(self, node: Node) -> Proxy:
        proxy = Proxy(node.port)
        self._cleanup.callback(proxy.close)
        return proxy

    def connect(self, nodes: Sequence[Node | Proxy] = ()) -> Driver:
        """Starts a driver, which uses the first of `nodes`. By default, that is a follower."""
        hosts = ",".join(node.address for node in nodes or [*self.followers, self.leader])
        settings = {"QUORATE_URL": f"quorate://{hosts}"}
        if self.cluster.ca_file:
            login = self.cluster.add_user(self.name, f"{self.name}:")
            settings = {
                "QUORATE_URL": f"quorates://{login}{hosts}",
                "QUORATE_CA_FILE": str(self.cluster.ca_file),
            }
        self.driver = Driver(self._command, settings)
        self._cleanup.callback(self.driver.kill)
        return self.driver

    def load(self, nodes: Sequence[Node | Proxy] = ()) -> Load:
        load = Load(self.cluster, self.connect(nodes), f"{self.name}:")
        load.start()
        return load


def _kill(stage: Stage, node: Node) -> str:
    load = stage.load()
    node.signal(signal.SIGKILL)
    load.wait_for_progress()
    node.start()
    return load.finish()


def _freeze(stage: Stage, node: Node) -> str:
    load = stage.load()
    node.signal(signal.SIGSTOP)
    load.wait_for_progress()
    # The node now passes on the requests that it received before, and that were sent again.
    node.signal(signal.SIGCONT)
    stage.cluster.wait_until_ready()
    load.wait_for_progress()
    return load.finish()


def kill_own_node(stage: Stage) -> str:
    return _kill(stage, stage.followers[0])


def kill_leader(stage: Stage) -> str:
    return _kill(stage, stage.leader)


def freeze_own_node(stage: Stage) -> str:
    return _freeze(stage, stage.followers[0])


def freeze_leader(stage: Stage) -> str:
    return _freeze(stage, stage.leader)


def dropped_replies(stage: Stage) -> str:
    proxy = stage.proxy(stage.followers[0])
    load = stage.load([proxy])
    for _ in range(8):
        proxy.replies_to_drop = 1
        poll("a reply is dropped", lambda: proxy.replies_to_drop == 0)
        load.wait_for_progress()
    return load.finish()


def majority_away(stage: Stage) -> str:
    load, away = stage.load(), [stage.leader, stage.followers[1]]
    for node in away:
        node.signal(signal.SIGKILL)
    time.sleep(5)
    for node in away:
        node.start()
    load.wait_for_progress()
    return load.finish()


def rolling_restart(stage: Stage) -> str:
    load = stage.load()
    # In this order, the client loses its node each time.
    for node in [*stage.followers, stage.leader]:
        node.signal(signal.SIGTERM)
        node.start()
        stage.cluster.wait_until_ready()
        load.wait_for_progress()
    return load.finish()


def holder_cut_off(stage: Stage) -> str:
    proxy, lock = stage.proxy(stage.followers[0]), f"{stage.name}:lock"
    driver = stage.connect([proxy])
    driver.send("hold", lock, 3000)
    driver.wait_for("held", lock)
    proxy.is_cut = True
    token = stage.leader.call("LOCK", lock, "OWNER", "next", "WAIT", 9000)
    assert driver.events("lost", lock), "another owner has the lock, and the holder does not know it"
    assert token > driver.numbers("held", lock)[0]
    proxy.is_cut = False
    driver.stop("hold")
    holders = [fields(holder)["token"] for holder in fields(stage.cluster.call("LOCKINFO", lock))["holders"]]
    assert holders == [token], "the old holder has released the lock of the new one"
    return "1 holder at a time"


def revoked_user(stage: Stage) -> str:
    load = stage.load()
    stage.driver.may_fail = True
    stage.cluster.call("ACL", "DELUSER", stage.name)
    for name in load.names:
        stage.driver.wait_for("failed", name)
    for activity in ("count", "publish", "contend", "work"):
        stage.driver.stop(activity)
    for name in load.names:
        for kind, *text in stage.driver.events("failed", name):
            assert kind in ("auth", "in-doubt") and "NOAUTH" in text, f"{name}: {kind} {' '.join(text)}"
    return load.check_after_failure()


Scenario = Callable[[Stage], str]

FOR_ALL_CLUSTERS: list[Scenario] = [
    kill_own_node,
    kill_leader,
    freeze_own_node,
    freeze_leader,
    dropped_replies,
    majority_away,
    rolling_restart,
    holder_cut_off,
]
FOR_SECURE_CLUSTERS: list[Scenario] = [revoked_user]
