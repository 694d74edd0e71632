"""The Python library of a release and the present one take turns on waiting tasks.

Usage: shared_tasks.py SERVER TREE TREE

Orders, their children from `spawn_many` and their follow-up jobs wait through all turns. Each turn
is a deploy that changes the default of a field. Whichever library replays a job, it must find the
same idempotency key, body, step values and children. In the end, both read the results.
"""

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "libraries" / "scenarios"))

from nodes import PATIENCE, Cluster, clean_environment, fields

SERVER, RELEASED, PRESENT = sys.argv[1:]
TREES = [RELEASED, PRESENT, RELEASED, PRESENT]
WORKER = Path(__file__).with_name("shared_tasks_worker.py")
CALLER = Path(__file__).with_name("shared_tasks_caller.py")
# Each turn adds an order, three children and a mail.
JOBS = 5 * len(TREES)


def run(cluster: Cluster, tree: str, program: Path, *numbers: int) -> list[str]:
    settings = {"QUORATE_URL": f"quorate://{cluster.nodes[0].address}"}
    settings["PYTHONPATH"] = str(Path(tree, "client", "python"))
    command = [sys.executable, "-B", str(program), *map(str, numbers)]
    environment = clean_environment() | settings
    return subprocess.check_output(command, env=environment, timeout=PATIENCE, text=True).splitlines()


def check_results(cluster: Cluster) -> None:
    """The present library has ended the orders, so only their events have the results."""
    assert cluster.call("KEYS", "*:result:*") == [], "a result has a key"
    ids = sorted(fields(event)["first_id"] for event in cluster.call("QHISTORY", "{shared}orders")[1])
    for tree in RELEASED, PRESENT:
        lines = run(cluster, tree, CALLER, *ids)
        assert lines == [f"done {100 + turn}" for turn in range(len(TREES))], f"{tree} has read {lines}"


def main() -> None:
    first_seen: dict[str, object] = {}
    with closing(Cluster(SERVER, size=1)) as cluster:
        for turn, tree in enumerate(TREES):
            for what, value in map(json.loads, run(cluster, tree, WORKER, turn, len(TREES))):
                earlier = first_seen.setdefault(what, value)
                assert value == earlier, f"in turn {turn}, {what} has changed from {earlier} to {value}"
        keys = [value for what, value in first_seen.items() if what.endswith(" key")]
        assert len(keys) == len(set(keys)) == JOBS, f"{JOBS} jobs have the keys {keys}"
        for name in "orders", "parts", "mails":
            _, events = cluster.call("QHISTORY", f"{{shared}}{name}")
            ends = [fields(event)["outcome"] for event in events]
            assert ends == ["done"] * len(TREES) * (3 if name == "parts" else 1), (
                f"the {name} have ended as {ends}"
            )
        check_results(cluster)


if __name__ == "__main__":
    main()
