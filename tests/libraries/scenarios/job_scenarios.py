"""Handlers that misbehave or must wait. No healthy job may become a dead letter."""

from driver import Driver, body_for
from nodes import fields, poll
from stage import Scenario, Stage, for_each_client


class Jobs:
    """A topic for the command `handle` of a driver."""

    def __init__(self, stage: Stage, client: str, max_deliver: int, word: str = "jobs") -> None:
        self._call, self._cluster = stage.cluster.call, stage.cluster
        self._client = client
        self.topic = stage.name(client, word)
        self.bodies: list[str] = []
        self._call("QSET", self.topic, "MAXDELIVER", max_deliver)

    def publish(self, *actions: str) -> None:
        for action in actions:
            body = f"{action}-{len(self.bodies) + 1}"
            self._call("PUB", self.topic, body_for(self._client, body), "ID", body)
            self.bodies.append(body)

    def handle(self, driver: Driver, handlers: int, lease_ms: int = 30_000, limit_ms: int = 0) -> Driver:
        driver.send("handle", self.topic, handlers, lease_ms, limit_ms)
        return driver

    def bodies_in(self, suffix: str) -> list[str]:
        """Returns the bodies that wait in a topic beside this one, as a handler would read them."""
        texts = {body_for(self._client, body): body for body in self.bodies}
        return [texts[body] for body in self._cluster.bodies(self.topic + suffix)]

    def is_empty(self) -> bool:
        return fields(self._call("QINFO", self.topic))["messages"] == 0

    def runs(self, driver: Driver, body: str) -> list[tuple[int, ...]]:
        """Returns the attempt, the failures and the mark of the last attempt for each run."""
        return [tuple(map(int, rest)) for of, *rest in driver.events("began", self.topic) if of == body]

    def check(self, driver: Driver, dead: tuple[str, ...] = ()) -> str:
        """Waits for all jobs. Each must have committed once, unless it is in `dead`."""
        poll(f"{self.topic} is empty", lambda: driver.events("failed", self.topic) or self.is_empty())
        letters = tuple(self.bodies_in(".dlq"))
        assert letters == dead, f"the dead letters of {self.topic} are {letters}"
        done = self._call("MGET", *[f"{self.topic}:done:{body}" for body in self.bodies])
        assert done == [None if body in dead else "1" for body in self.bodies], f"{self.topic}: {done}"
        return f"{len(self.bodies)} jobs, {len(dead)} dead"

    def finish(self, driver: Driver, dead: tuple[str, ...] = ()) -> str:
        count = self.check(driver, dead)
        driver.stop("handle")
        return count


@for_each_client
def crashing_job(stage: Stage, client: str) -> str:
    jobs = Jobs(stage, client, max_deliver=3)
    jobs.publish(*["nap"] * 4, "crash", *["nap"] * 5)
    for crashes in range(10):
        driver = jobs.handle(stage.connect(client), 8)
        poll(f"{client} crashes or is done", lambda driver=driver: jobs.is_empty() or driver.exit_code())
        if not jobs.is_empty():
            assert driver.exit_code() == 9, f"{client} has ended with {driver.exit_code()}"
            stage.kill(driver)
            continue
        # The last crash may be what has emptied the topic.
        stage.kill(driver)
        return f"{jobs.check(stage.connect(client), dead=('crash-5',))}, {crashes} restarts"
    raise AssertionError(f"{client} still crashes after 10 starts")


@for_each_client
def blocking_job(stage: Stage, client: str) -> str:
    driver = stage.connect(client)
    # With a free handler, the worker asks for a job while the lease ends.
    for handlers in (1, 4):
        # A new leader cannot know whether a subscriber has got its job, and sends it again. A young
        # cluster still moves its leaders, so such a round says nothing about the client.
        for number in range(5):
            terms = stage.cluster.terms()
            jobs = Jobs(stage, client, max_deliver=3, word=f"jobs{handlers}-{number}")
            jobs.publish("block")
            jobs.check(jobs.handle(driver, handlers, lease_ms=3000))
            runs = jobs.runs(driver, "block-1")
            if len(runs) == 1 or stage.cluster.terms() == terms:
                break
        assert len(runs) == 1, f"the job of {jobs.topic} ran as {runs}"
    driver.stop("handle")
    return "2 jobs, 2 runs"


@for_each_client
def hanging_job(stage: Stage, client: str) -> str:
    jobs = Jobs(stage, client, max_deliver=1)
    jobs.publish("hang", "pass")
    return jobs.finish(jobs.handle(stage.connect(client), 1, limit_ms=2000), dead=("hang-1",))


@for_each_client
def postponed_job(stage: Stage, client: str) -> str:
    jobs = Jobs(stage, client, max_deliver=2)
    jobs.publish("postpone")
    driver = jobs.handle(stage.connect(client), 1)
    driver.wait_for("began", jobs.topic, 7)
    # A delay that doubled with each attempt would let this job come first.
    stage.cluster.call("PUB", jobs.topic, body_for(client, "pass-0"), "DELAY", 20_000, "ID", "later")
    driver.wait_for("began", jobs.topic, 8)
    driver.stop("handle")
    runs = jobs.runs(driver, "postpone-1")
    assert runs == [*((attempt, 0, 0) for attempt in range(1, 8)), (8, 1, 1)], f"{jobs.topic}: {runs}"
    stage.cluster.call("PURGE", jobs.topic)
    return jobs.check(driver)


@for_each_client
def jobs_with_a_lock(stage: Stage, client: str) -> str:
    jobs = Jobs(stage, client, max_deliver=1)
    jobs.publish(*["add"] * 40)
    count = jobs.finish(jobs.handle(stage.connect(client), 8))
    total = stage.cluster.call("GET", f"{jobs.topic}:sum")
    assert total == "40", f"the sum of {jobs.topic} is {total}"
    assert not fields(stage.cluster.call("LOCKINFO", f"{jobs.topic}:lock"))["holders"]
    return count


@for_each_client
def full_next_topic(stage: Stage, client: str) -> str:
    jobs, cluster = Jobs(stage, client, max_deliver=1), stage.cluster
    following = f"{jobs.topic}:next"
    cluster.call("QSET", following, "MAXLEN", 2)
    jobs.publish(*["forward"] * 10)
    driver = jobs.handle(stage.connect(client), 4)
    # Two jobs have committed, and one of the next four has been refused or still waits.
    driver.wait_for("began", jobs.topic, 6)
    cluster.call("QSET", following, "MAXLEN", 3)
    poll(f"{following} grows", lambda: len(cluster.bodies(following)) == 3 or jobs.is_empty())
    cluster.call("QSET", following, "MAXLEN", 100)
    count = jobs.finish(driver)
    assert sorted(jobs.bodies_in(":next")) == sorted(jobs.bodies)
    return count


@for_each_client
def strict_job(stage: Stage, client: str) -> str:
    jobs, cluster = Jobs(stage, client, max_deliver=2), stage.cluster
    counter = f"{jobs.topic}:done:forward-1"
    cluster.call("SET", counter, "10.50")
    jobs.publish("forward", "forward")
    driver = jobs.handle(stage.connect(client), 1)
    poll(f"{jobs.topic} is empty", lambda: driver.events("failed", jobs.topic) or jobs.is_empty())
    assert jobs.bodies_in(":next") == ["forward-2"], f"{client} has committed half of a job"
    assert cluster.call("GETDEL", counter) == "10.50"
    count = jobs.finish(driver, dead=("forward-1",))
    runs = jobs.runs(driver, "forward-1")
    assert runs == [(1, 0, 0), (2, 1, 1)], f"{jobs.topic}: {runs}"
    _, (letter,) = cluster.call("PEEK", jobs.topic, "CURSOR", 0, "STATE", "dead")
    reason = fields(letter)["reason"]
    assert "nothing was done: command 1 (INCRBY): ERR " in reason, f"{jobs.topic}: {reason}"
    return count


ALL: list[Scenario] = [
    crashing_job,
    blocking_job,
    hanging_job,
    postponed_job,
    jobs_with_a_lock,
    full_next_topic,
    strict_job,
]
