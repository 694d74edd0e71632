"""Passes jobs with steps through the libraries of a release and the present ones.

Usage: shared_steps.py SERVER TREE TREE SCENARIOS

.ci/released-clients makes the trees. Both have the scenarios of the release in their directory
SCENARIOS, whose README describes the drivers. One has the libraries of the release, and the other
one the present libraries.

The libraries take turns. Each replays what the earlier ones have stored, runs two steps, spawns a
child for the next one, and waits for a signal. One job ends in each turn, and its result shows what
that library has read. The idempotency keys of jobs and children must follow the manual's formula in
each library, so they stay the same whichever runs a step.
"""

import json
import sys
import uuid
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

SERVER = sys.argv[1]
RELEASED, PRESENT, SCENARIOS = map(Path, sys.argv[2:])
sys.path.insert(0, str(RELEASED / SCENARIOS))

from driver import Driver  # noqa: E402
from named_jobs import salt_beside  # noqa: E402
from nodes import Cluster, fields, poll, release_ports  # noqa: E402

TOPIC = "{shared}jobs"
CHILDREN = f"{TOPIC}:child"
KEY_NAMESPACE = uuid.UUID("6f1d3c52-8a47-4b9e-9c15-2e7a0d5b84f3")

ChildKeys = dict[tuple[int, str], str]
"""The key of each child, by its parent and the turn that has spawned it."""


def driver_commands() -> dict[str, list[str]]:
    """The two versions alternate."""
    commands = {}
    for language in ("python_blocking", "typescript", "python_asyncio", "go"):
        for version, tree in (("released", RELEASED), ("present", PRESENT)):
            source = tree / SCENARIOS / "drivers" / language
            commands[f"{version}-{language}"] = {
                "typescript": ["node", f"{source}.mjs"],
                "go": [str(tree / "programs" / "scenario-driver-go")],
            }.get(language, [sys.executable, "-E", "-S", f"{source}.py"])
    return commands


def calls_of(turn: str) -> list[list[object]]:
    return [
        ["step", turn, "write"],
        ["step?", f"{turn}:failure", "write+reject"],
        ["step", f"{turn}:key", [["key", turn, 0]]],
        ["key", turn, 0],
        ["spawn", f"{turn}:child", [["step", turn, "return"], ["sleep", "nap", 1], ["key", "pay", 0]]],
        ["wait", f"{turn}:signal", 0],
        ["result", f"{turn}:child", 0],
    ]


def signal_of(turn: str) -> object:
    return {"for": [turn, 2.5, None]}


def uuid_of(*parts: object) -> str:
    return str(uuid.uuid5(KEY_NAMESPACE, "".join(f"{len(it.encode())}:{it}" for it in map(str, parts))))


def key_of_child(salt: int, child: dict[str, Any]) -> str:
    """The release gives the child of a plain job no identity."""
    if identity := fields(child.get("headers") or []).get("quorate-identity"):
        return uuid_of(identity, CHILDREN, "default", "pay")
    return uuid_of(salt, CHILDREN, "default", child["first_id"], "pay")


def values_of(turn: str, job: int, salt: int, child_keys: ChildKeys) -> list[object]:
    key = uuid_of(salt, TOPIC, "default", job, turn)
    return [turn, "failed", [key], key, signal_of(turn), [turn, child_keys[job, turn]]]


def take_turn(
    cluster: Cluster, driver: Driver, earlier: list[str], jobs: list[int], child_keys: ChildKeys
) -> None:
    """The first of these jobs ends in this turn, and the others go on to their next signal."""

    def info(job: int) -> dict[str, object]:
        return fields(cluster.call("QGET", TOPIC, job) or [])

    driver.send("flow", CHILDREN)
    poll("the end of the children", lambda: not fields(cluster.call("QINFO", CHILDREN) or []).get("messages"))
    if earlier:
        for job in jobs:
            cluster.call(
                "QSIGNAL", TOPIC, job, f"{earlier[-1]}:signal", "json:" + json.dumps(signal_of(earlier[-1]))
            )
    # Otherwise this library would run its own children.
    cluster.call("QPAUSE", CHILDREN)
    driver.send("flow", TOPIC)
    poll("the end of a job", lambda: not info(jobs[0]))
    poll("the waits for a signal", lambda: all(info(job)["waits_for"] == "signal" for job in jobs[1:]))
    driver.stop("flow")
    salt = salt_beside(cluster, TOPIC)
    for child in map(fields, cluster.call("PEEK", CHILDREN, "CURSOR", 0)[1]):
        child_keys[fields(child["parent"])["id"], driver.client] = key_of_child(salt, child)
    cluster.call("QRESUME", CHILDREN)

    stored, _ = cluster.call("QGET", TOPIC, jobs[0], "WAIT", 1, "RESULT", f"{TOPIC}:result:{jobs[0]}")
    result = json.loads(stored.removeprefix("json:"))
    expected = [value for turn in earlier for value in values_of(turn, jobs[0], salt, child_keys)]
    assert result == expected, f"the result is {result}, not {expected}"
    ran = sorted(name for name, *_ in driver.events("ran", TOPIC))
    steps = [f"{driver.client}{suffix}" for suffix in ("", ":failure", ":key")]
    assert ran == sorted(steps * len(jobs[1:])), f"these steps have run: {ran}"
    driver.finish()


def main() -> None:
    commands = driver_commands()
    # The first library comes again, and ends the job that has passed through all.
    turns = [*commands, next(iter(commands))]
    with ExitStack() as cleanup:
        cleanup.callback(release_ports)
        cluster = cleanup.enter_context(closing(Cluster(SERVER, size=1)))
        settings = {"QUORATE_URL": f"quorate://{cluster.nodes[0].address}"}
        jobs = []
        child_keys: ChildKeys = {}
        for count in range(len(turns)):
            script = json.dumps([call for turn in turns[:count] for call in calls_of(turn)])
            jobs.append(cluster.call("PUB", TOPIC, script, "ID", count, "HEADER", "quorate-result", 600_000))
        for at, name in enumerate(turns):
            print(f"the turn of {name}", flush=True)
            driver = Driver(name, commands[name], settings, cluster.directory / f"{name}.log")
            cleanup.callback(driver.kill)
            try:
                take_turn(cluster, driver, turns[:at], jobs[at:], child_keys)
            finally:
                print(driver.log.read_text(errors="replace")[-2000:], end="")
        commits = int(cluster.call("GET", f"{TOPIC}:done"))
        assert commits == sum(range(len(turns))), f"the steps have {commits} commits"


if __name__ == "__main__":
    main()
