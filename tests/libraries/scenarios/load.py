"""The work that a client does during a scenario, and the count at its end."""

from binascii import crc_hqx
from itertools import count, pairwise

from driver import Driver
from nodes import Cluster, fields, poll


def _tag(shard: int, shards: int) -> str:
    return next(f"{{{n}}}" for n in count() if crc_hqx(b"%d" % n, 0) % 16_384 * shards // 16_384 == shard)


class Load:
    """A counter in each shard, a publisher with a worker, two rivals for a lock, and a follower."""

    def __init__(self, cluster: Cluster, driver: Driver, prefix: str) -> None:
        self._cluster = cluster
        self.driver = driver
        tags = [prefix + _tag(shard, cluster.shards) for shard in range(cluster.shards)]
        self._counters = [f"{tag}counter" for tag in tags]
        self._topic, self._lock = f"{tags[0]}jobs", f"{tags[-1]}lock"
        self._followed = self._counters[0]
        self._signs = [("counted", key) for key in self._counters] + [("saw", self._followed)]
        self._signs += [("published", self._topic), ("worked", self._topic), ("wrote", self._lock)]
        self.names = [*self._counters, self._topic, self._lock]

    def start(self) -> None:
        for key in self._counters:
            self.driver.send("count", key)
        self.driver.send("follow", self._followed)
        self.driver.send("publish", self._topic)
        self.driver.send("work", self._topic)
        self.driver.send("contend", self._lock)
        self.driver.send("contend", self._lock)
        for sign in self._signs:
            self.driver.wait_for(*sign)

    def wait_for_progress(self) -> None:
        """Waits until each activity has made steps that began after this call."""
        goals = [(*sign, len(self.driver.events(*sign)) + 3) for sign in self._signs]
        for goal in goals:
            self.driver.wait_for(*goal)

    def finish(self) -> str:
        """Stops the load, checks that nothing is lost and nothing is done twice, and sums it up."""
        self.driver.stop("count", "publish", "contend")
        poll(f"{self._topic} is empty", lambda: self._waiting_jobs() == 0)
        self.driver.stop("work")
        self._check_follower(self._followed)
        increments = sum(map(self.check_counter, self._counters))
        return f"{increments} increments, {self._check_jobs()} jobs, {self._check_lock()} fenced writes"

    def check_after_failure(self) -> str:
        """Counts after the client was shut out. Only a write in doubt may have taken effect."""
        increments = 0
        for key in self._counters:
            is_in_doubt = any(words[0] == "in-doubt" for words in self.driver.events("failed", key))
            increments += self.check_counter(key, is_in_doubt)
        published = len(self.driver.events("published", self._topic))
        done = self._done_counts(published + 1)
        assert set(done) <= {0, 1}, f"a job of {self._topic} was committed twice: {done}"
        stored = sum(done) + self._waiting_jobs()
        assert stored in (published, published + 1), f"{self._topic} has {stored} of {published} jobs"
        return f"{increments} increments, {published} jobs"

    def check_counter(self, key: str, is_in_doubt: bool = False) -> int:
        replies, stored = self.driver.numbers("counted", key), int(self._cluster.call("GET", key))
        assert replies == list(range(1, len(replies) + 1)), f"{key} has a gap or a repetition: {replies}"
        assert 0 <= stored - len(replies) <= is_in_doubt, f"{key} is {stored} after {len(replies)} increments"
        return stored

    def _check_follower(self, key: str) -> None:
        last = int(self._cluster.call("GET", key))
        poll(f"the follower sees the last {key}", lambda: self.driver.numbers("saw", key)[-1] == last)
        seen = self.driver.numbers("saw", key)
        assert seen == sorted(set(seen)), f"the follower saw an old {key}: {seen}"

    def _waiting_jobs(self) -> int:
        info = self._cluster.call("QINFO", self._topic)
        return int(fields(info)["messages"]) if info else 0

    def _done_counts(self, jobs: int) -> list[int]:
        keys = [f"{self._topic}:done:{number}" for number in range(1, jobs + 1)]
        return [int(value or 0) for value in self._cluster.call("MGET", *keys)]

    def _check_jobs(self) -> int:
        published = len(self.driver.events("published", self._topic))
        counts = self._done_counts(published + 1)
        wrong = {job: done for job, done in enumerate(counts, 1) if done != (job <= published)}
        assert not wrong, f"these of {published} jobs of {self._topic} were not committed once: {wrong}"
        return published

    def _check_lock(self) -> int:
        writes = sorted((int(value), int(token)) for value, token in self.driver.events("wrote", self._lock))
        stored = int(self._cluster.call("GET", f"{self._lock}:value"))
        values = [value for value, _ in writes]
        assert values == list(range(1, stored + 1)), f"an update under {self._lock} is lost: {writes}"
        assert all(a[1] < b[1] for a, b in pairwise(writes)), f"tokens of {self._lock} fall: {writes}"
        return stored
