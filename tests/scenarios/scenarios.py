"""The faults. All clients meet each fault together. A scenario returns a count for each client."""

import signal
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack

from driver import Driver
from load import Load
from nodes import Cluster, Node, at_once, fields, poll
from proxy import Proxy


class Stage:
    """What one scenario uses. Each client has its own names and user in each scenario."""

    def __init__(
        self, cluster: Cluster, clients: dict[str, list[str]], name: str, cleanup: ExitStack
    ) -> None:
        self.cluster = cluster
        self.clients = clients
        self.drivers: list[Driver] = []
        self.leader = cluster.leader()
        self.followers = [node for node in cluster.nodes if node is not self.leader]
        self._name = name
        self._cleanup = cleanup

    def user(self, client: str) -> str:
        """Returns the client's user. Its names begin with this text and a colon."""
        return f"{client}.{self._name}"

    def proxy(self, node: Node) -> Proxy:
        proxy = Proxy(node.port)
        self._cleanup.callback(proxy.close)
        return proxy

    def connect(self, client: str, nodes: Sequence[Node | Proxy] = ()) -> Driver:
        """Starts a driver, which uses the first of `nodes`. By default, that is a follower."""
        hosts = ",".join(node.address for node in nodes or [*self.followers, self.leader])
        settings = {"QUORATE_URL": f"quorate://{hosts}"}
        if self.cluster.ca_file:
            login = self.cluster.add_user(self.user(client), f"{self.user(client)}:")
            settings = {
                "QUORATE_URL": f"quorates://{login}{hosts}",
                "QUORATE_CA_FILE": str(self.cluster.ca_file),
            }
        driver = Driver(client, self.clients[client], settings, self.cluster.directory / f"{client}.log")
        self._cleanup.callback(driver.kill)
        self.drivers.append(driver)
        return driver

    def load(self, client: str, nodes: Sequence[Node | Proxy] = ()) -> Load:
        load = Load(self.cluster, self.connect(client, nodes), f"{self.user(client)}:")
        load.start()
        return load

    def loads(self) -> list[Load]:
        return at_once(self.load, self.clients)


Scenario = Callable[[Stage], list[str]]


def _for_each_client(play: Callable[[Stage, str], str]) -> Scenario:
    """Makes a scenario of a fault that concerns only one client."""

    def scenario(stage: Stage) -> list[str]:
        return at_once(lambda client: play(stage, client), stage.clients)

    scenario.__name__ = play.__name__
    return scenario


def _kill(stage: Stage, node: Node) -> list[str]:
    loads = stage.loads()
    node.signal(signal.SIGKILL)
    at_once(Load.wait_for_progress, loads)
    node.start()
    return at_once(Load.finish, loads)


def _freeze(stage: Stage, node: Node) -> list[str]:
    loads = stage.loads()
    node.signal(signal.SIGSTOP)
    at_once(Load.wait_for_progress, loads)
    # The node now passes on the requests that it received before, and that were sent again.
    node.signal(signal.SIGCONT)
    stage.cluster.wait_until_ready()
    at_once(Load.wait_for_progress, loads)
    return at_once(Load.finish, loads)


def kill_own_node(stage: Stage) -> list[str]:
    return _kill(stage, stage.followers[0])


def kill_leader(stage: Stage) -> list[str]:
    return _kill(stage, stage.leader)


def freeze_own_node(stage: Stage) -> list[str]:
    return _freeze(stage, stage.followers[0])


def freeze_leader(stage: Stage) -> list[str]:
    return _freeze(stage, stage.leader)


@_for_each_client
def dropped_replies(stage: Stage, client: str) -> str:
    proxy = stage.proxy(stage.followers[0])
    load = stage.load(client, [proxy])
    for _ in range(8):
        proxy.replies_to_drop = 1
        poll(f"a reply to {client} is dropped", lambda: proxy.replies_to_drop == 0)
        load.wait_for_progress()
    return load.finish()


def majority_away(stage: Stage) -> list[str]:
    loads, away = stage.loads(), [stage.leader, stage.followers[1]]
    for node in away:
        node.signal(signal.SIGKILL)
    time.sleep(5)
    for node in away:
        node.start()
    at_once(Load.wait_for_progress, loads)
    return at_once(Load.finish, loads)


def rolling_restart(stage: Stage) -> list[str]:
    loads = stage.loads()
    # In this order, the clients lose their node each time.
    for node in [*stage.followers, stage.leader]:
        node.signal(signal.SIGTERM)
        node.start()
        stage.cluster.wait_until_ready()
        at_once(Load.wait_for_progress, loads)
    return at_once(Load.finish, loads)


@_for_each_client
def holder_cut_off(stage: Stage, client: str) -> str:
    proxy, lock = stage.proxy(stage.followers[0]), f"{stage.user(client)}:lock"
    driver = stage.connect(client, [proxy])
    # A client's margin is a part of the lease. With this one, it is enough on a busy machine.
    driver.send("hold", lock, 5000)
    driver.wait_for("held", lock)
    proxy.is_cut = True
    token = poll(f"{lock} is free", lambda: stage.cluster.call("LOCK", lock, "OWNER", "next", "WAIT", 9000))
    assert driver.events("lost", lock), f"another owner has {lock}, and the holder does not know it"
    assert token > driver.numbers("held", lock)[0]
    proxy.is_cut = False
    driver.stop("hold")
    holders = [fields(holder)["token"] for holder in fields(stage.cluster.call("LOCKINFO", lock))["holders"]]
    assert holders == [token], f"the old holder has released {lock} of the new one"
    return "1 holder at a time"


@_for_each_client
def revoked_user(stage: Stage, client: str) -> str:
    load = stage.load(client)
    load.driver.may_fail = True
    stage.cluster.call("ACL", "DELUSER", stage.user(client))
    for name in load.names:
        load.driver.wait_for("failed", name)
    load.driver.stop("count", "publish", "contend", "work")
    for name in load.names:
        for kind, *text in load.driver.events("failed", name):
            assert kind in ("auth", "in-doubt") and "NOAUTH" in text, f"{name}: {kind} {' '.join(text)}"
    return load.check_after_failure()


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
