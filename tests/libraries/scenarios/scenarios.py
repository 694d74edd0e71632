"""The faults. All clients meet each fault together. A scenario returns a count for each client."""

import signal
import time

import job_scenarios
import refusal_scenarios
import wait_scenarios
from arguments import arguments, long_delays
from deploy import deploy
from driver import RUST_TASKS, Driver
from load import Load
from lost_shards import lost_first_shard, lost_shard, unreached_shard
from named_jobs import named_jobs
from nodes import Node, at_once, fields, poll
from orders import orders
from outcomes import outcomes
from prefer_leader import default_leader, full_leader, prefer_leader, user_without_status
from stage import IN_ORDER, Scenario, Stage, for_each_client
from step_outcomes import step_outcomes


def _kill(stage: Stage, node: Node, options: str = IN_ORDER) -> list[str]:
    loads = stage.loads(options)
    node.signal(signal.SIGKILL)
    at_once(Load.wait_for_progress, loads)
    node.start()
    return at_once(Load.finish, loads)


def _freeze(stage: Stage, node: Node, options: str = IN_ORDER) -> list[str]:
    loads = stage.loads(options)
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


def kill_chosen_leader(stage: Stage) -> list[str]:
    return _kill(stage, stage.leader, options="")


def freeze_own_node(stage: Stage) -> list[str]:
    return _freeze(stage, stage.followers[0])


def freeze_leader(stage: Stage) -> list[str]:
    return _freeze(stage, stage.leader)


def freeze_chosen_leader(stage: Stage) -> list[str]:
    return _freeze(stage, stage.leader, options="")


def silent_first_node(stage: Stage) -> list[str]:
    """Like a frozen node, a loading one completes TCP's handshake, and then says nothing."""
    node = stage.followers[0]
    node.signal(signal.SIGKILL)
    with node.loading():
        loads = stage.loads()
    return at_once(Load.finish, loads)


def first_node_cut_off(stage: Stage) -> list[str]:
    def put(driver: Driver, word: str) -> None:
        topic = stage.name(driver.client, word)
        driver.send("put", topic, "once")
        driver.wait_for("published", topic)
        assert stage.cluster.bodies(topic) == ["once"]

    def connect(client: str) -> Driver:
        return stage.connect(client, options=IN_ORDER)

    loads = stage.loads(IN_ORDER)
    # Unlike the loads, these clients have no waiting request that makes them watch their node.
    idle_drivers = at_once(connect, stage.clients)
    at_once(lambda driver: put(driver, "before"), idle_drivers)
    node = stage.followers[0]
    proxy = stage.cluster.peer_proxies[node]
    proxy.is_cut = True
    poll("the node misses its leader", lambda: not node.is_ready())
    at_once(lambda driver: put(driver, "old"), idle_drivers)
    at_once(lambda client: put(connect(client), "new"), stage.clients)
    at_once(Load.wait_for_progress, loads)
    proxy.is_cut = False
    return at_once(Load.finish, loads)


@for_each_client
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
    loads = stage.loads(IN_ORDER)
    # In this order, the clients lose their node each time.
    for node in [*stage.followers, stage.leader]:
        node.signal(signal.SIGTERM)
        node.start()
        stage.cluster.wait_until_ready()
        at_once(Load.wait_for_progress, loads)
    return at_once(Load.finish, loads)


@for_each_client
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


@for_each_client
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


@for_each_client
def frozen_client(stage: Stage, client: str) -> str:
    proxy, topic = stage.proxy(stage.followers[0]), stage.name(client, "jobs")
    driver = stage.connect(client, [proxy])
    driver.send("put", topic, "before")
    driver.wait_for("published", topic)
    driver.signal(signal.SIGSTOP)
    proxy.forget_connections()
    # A client session ends after 60 s without a connection.
    time.sleep(70)
    driver.send("put", topic, "after")
    driver.signal(signal.SIGCONT)
    driver.wait_for("published", topic, 2)
    assert stage.cluster.bodies(topic) == ["before", "after"]
    return "2 messages"


FOR_ALL_CLUSTERS: list[Scenario] = [
    kill_own_node,
    kill_leader,
    kill_chosen_leader,
    freeze_own_node,
    freeze_leader,
    freeze_chosen_leader,
    silent_first_node,
    dropped_replies,
    majority_away,
    rolling_restart,
    holder_cut_off,
    *job_scenarios.ALL,
    named_jobs,
    wait_scenarios.abandoned_requests,
    wait_scenarios.frozen_candidates,
    wait_scenarios.members_return,
]
FOR_SECURE_CLUSTERS: list[Scenario] = [
    revoked_user,
    user_without_status,
    prefer_leader,
    default_leader,
    full_leader,
]
NEED_AN_IDLE_MACHINE: list[Scenario] = [prefer_leader, default_leader, full_leader, lost_shard]
"""These run only if `--scenario` names them."""
FOR_THE_EXTRA_CLUSTER: list[Scenario] = [
    *refusal_scenarios.ALL,
    outcomes,
    step_outcomes,
    orders,
    arguments,
    long_delays,
    deploy,
    first_node_cut_off,
    wait_scenarios.observer_cut_off,
]
"""These need proxies or nodes of their own, or would delay the others for long."""
FOR_THE_LARGE_CLUSTER: list[Scenario] = [lost_shard, lost_first_shard, unreached_shard]
"""Five nodes, so that one shard can lose its majority."""
FOR_THE_IDLE_CLUSTER: list[Scenario] = [frozen_client]
"""This only waits."""
LEFT_OUT: dict[str, list[Scenario]] = {
    "rust": [named_jobs, step_outcomes],
    # These scenarios test the connection, which `rust` has too.
    RUST_TASKS: [
        kill_chosen_leader,
        freeze_chosen_leader,
        user_without_status,
        holder_cut_off,
        frozen_client,
        silent_first_node,
        first_node_cut_off,
        unreached_shard,
        refusal_scenarios.refused_crowd,
        wait_scenarios.frozen_candidates,
        wait_scenarios.members_return,
        wait_scenarios.observer_cut_off,
    ],
}
