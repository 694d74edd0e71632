"""What a scenario works with: a cluster, and the drivers and proxies that it has started."""

from collections.abc import Callable, Sequence
from contextlib import ExitStack

from driver import Driver
from load import Load
from nodes import Cluster, Node, at_once
from proxy import Proxy, RecordingProxy, RefusingProxy

IN_ORDER = "?prefer=first"
"""For a scenario that is about the first node of the URL."""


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

    def name(self, client: str, word: str) -> str:
        """Returns a name for the client's user. All such names are in one shard."""
        return f"{self.user(client)}:{{{client}}}{word}"

    def proxy(self, node: Node) -> Proxy:
        proxy = Proxy(node.port)
        self._cleanup.callback(proxy.close)
        return proxy

    def refusing_proxy(self, marker: str, code: str, text: str, cause: str = "") -> RefusingProxy:
        proxy = RefusingProxy(self.leader.port, marker, code, text, cause)
        self._cleanup.callback(proxy.close)
        return proxy

    def recording_proxy(self) -> RecordingProxy:
        proxy = RecordingProxy(self.leader.port)
        self._cleanup.callback(proxy.close)
        return proxy

    def with_own_node(self, *flags: str) -> Stage:
        """Returns a stage with a new cluster of one node, which has these settings."""
        return self.with_own_cluster(*flags, size=1, shards=1)

    def with_own_cluster(self, *flags: str, size: int, shards: int, is_secure: bool = False) -> Stage:
        cluster = Cluster(self.leader.command[0], *flags, size=size, shards=shards, is_secure=is_secure)
        self._cleanup.callback(cluster.close)
        stage = Stage(cluster, self.clients, self._name, self._cleanup)
        stage.drivers = self.drivers
        return stage

    def connect(
        self,
        client: str,
        nodes: Sequence[Node | Proxy] = (),
        *,
        user_of: str = "",
        rules: Sequence[str] = (),
        options: str = "",
    ) -> Driver:
        """Starts a driver with the addresses of `nodes`. By default, these begin with a follower.

        With `user_of`, it logs in as the user of that client. `rules` restrict the user, and
        `options` end the URL.
        """
        hosts = ",".join(node.address for node in nodes or [*self.followers, self.leader]) + options
        settings = {"QUORATE_URL": f"quorate://{hosts}"}
        if self.cluster.ca_file:
            user = self.user(user_of or client)
            login = self.cluster.add_user(user, f"{user}:", *rules)
            settings = {
                "QUORATE_URL": f"quorates://{login}{hosts}",
                "QUORATE_CA_FILE": str(self.cluster.ca_file),
            }
        driver = Driver(client, self.clients[client], settings, self.cluster.directory / f"{client}.log")
        self._cleanup.callback(driver.kill)
        self.drivers.append(driver)
        return driver

    def kill(self, driver: Driver) -> None:
        driver.kill()
        self.drivers.remove(driver)

    def load(self, client: str, nodes: Sequence[Node | Proxy] = (), options: str = "") -> Load:
        load = Load(self.cluster, self.connect(client, nodes, options=options), f"{self.user(client)}:")
        load.start()
        return load

    def loads(self, options: str = "") -> list[Load]:
        return at_once(lambda client: self.load(client, options=options), self.clients)


Scenario = Callable[[Stage], list[str]]


def for_each_client(play: Callable[[Stage, str], str]) -> Scenario:
    """Makes a scenario of a fault that concerns only one client."""

    def scenario(stage: Stage) -> list[str]:
        return at_once(lambda client: play(stage, client), stage.clients)

    scenario.__name__ = play.__name__
    return scenario
