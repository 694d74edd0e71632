"""The table of wrong and extreme arguments. A call is refused, or the node gets the very value."""

import itertools
import math
from decimal import Decimal

from driver import RUST_TASKS, Driver, body_for
from nodes import at_once, fields, poll
from proxy import RecordingProxy
from stage import Stage, for_each_client

# Each call, with the word of the request that precedes its value. None stands for the name.
TIMES = {
    "set_ttl": "PX",
    "transaction_ttl": "PX",
    "expire": None,
    "delay": "DELAY",
    "message_ttl": "TTL",
    "result_ttl": "quorate-result",
    "lock_ttl": "TTL",
    "backoff": "BACKOFF",
    "dedup": "DEDUP",
    "rate_time": "7",
}
COUNTS = {
    "increment": None,
    "priority": "PRIORITY",
    "slots": "SLOTS",
    "max_failures": "MAXDELIVER",
    "max_length": "MAXLEN",
    "key_limit": "KEYLIMIT",
    "max_leased": "MAXLEASED",
    "rate": "RATE",
}
# Each value, with its verdict. None leaves that to the node, but all libraries must agree.
MILLISECONDS = {
    "90000": "accepted",
    "90000.25": "accepted",
    "0": None,
    "4294967299": None,
    "9000000000000": None,
    "1000000000000000000000000": "refused",
    "-90000": "refused",
    "NaN": "refused",
    "Infinity": "refused",
}
NUMBERS = {
    "3": "accepted",
    "0": None,
    "-3": None,
    "259": None,
    "4294967299": None,
    "9007199254740993": None,
    "18446744073709551619": "refused",
    "3.5": "refused",
    "NaN": "refused",
}
CASES = {(call, value): verdict for call in TIMES for value, verdict in MILLISECONDS.items()}
CASES |= {(call, value): verdict for call in COUNTS for value, verdict in NUMBERS.items()}
# Behaviour that the documentation of a library states.
DOCUMENTED = {
    ("go", "delay", "-90000"): "a time in the past, as from time.Until, means now",
    ("go", "expire", "-90000"): "the same, so the key is deleted",
    ("rust", "backoff", "0"): "this restores the default of the topic",
    (RUST_TASKS, "result_ttl", "9000000000000"): "this is the task's `keep`, which is at most 400 days",
}

Case = tuple[str, str]


def _word_for(call: str, value: str) -> str:
    # BACKOFF 0 would switch the delays of the topic off, and the worker's own ones on.
    if (call, value) == ("backoff", "0"):
        return "1"
    # A time is rounded up to a millisecond, so that it never ends early.
    return str(math.ceil(Decimal(value))) if Decimal(value).is_finite() else ""


def _verdict(driver: Driver, proxy: RecordingProxy, name: str, call: str, value: str) -> str:
    """A value that is changed with a warning counts as refused."""
    warnings = driver.log.stat().st_size
    driver.send("attempt", name, call, value, "ms" if call in TIMES else "count")
    driver.wait_for("attempted", name)
    verdict = driver.events("attempted", name)[0][0]
    if verdict != "accepted":
        return verdict
    # A task first sets its topic up.
    requests = reversed(proxy.requests) if driver.client == RUST_TASKS else proxy.requests
    words = next(words for words in requests if name in words)
    if ((TIMES | COUNTS)[call] or name, _word_for(call, value)) in itertools.pairwise(words):
        return verdict
    return "refused" if driver.log.stat().st_size > warnings else f"sent as {words}"


def _verdicts(stage: Stage, client: str) -> dict[Case, str]:
    stage = stage.with_own_node()
    proxy = stage.recording_proxy()
    driver = stage.connect(client, [proxy])
    verdicts = {
        (call, value): _verdict(driver, proxy, stage.name(client, f"{call}/{value}"), call, value)
        for call, value in CASES
        if (client, call, value) not in DOCUMENTED
    }
    return {case: verdict for case, verdict in verdicts.items() if verdict != "unable"}


def arguments(stage: Stage) -> list[str]:
    results = at_once(lambda client: _verdicts(stage, client), stage.clients)
    wrong = []
    for case, expected in CASES.items():
        pairs = zip(stage.clients, results, strict=True)
        found = {client: verdicts[case] for client, verdicts in pairs if case in verdicts}
        allowed = [expected] if expected else ["accepted", "refused"]
        if not any(set(found.values()) <= {verdict} for verdict in allowed):
            wrong.append(f"{case}: {found}")
    assert not wrong, "\n".join(wrong)
    return [f"{len(verdicts)} arguments" for verdicts in results]


@for_each_client
def long_delays(stage: Stage, client: str) -> str:
    """A delay above the limit gives the job an error as its reason, or the log a warning."""
    for step in ("retry", "postpone"):
        own = stage.with_own_node()
        call, driver, topic = own.cluster.call, own.connect(client), own.name(client, step)
        id = call("PUB", topic, body_for(client, f"{step}-500"), "ID", 1)
        driver.send("obey", topic, 30_000, 0)

        def is_told(call=call, driver=driver, topic=topic, id=id) -> bool:
            return "400 days" in driver.log.read_text() + (fields(call("QGET", topic, id))["reason"] or "")

        poll(f"a word about the limit of {topic}", is_told)
        driver.stop("obey")
    return "2 delays"
