"""Times each family of calls beside redis-py, in turn, on one node. `bench-client wide` runs it.

    pip install 'redis[hiredis]' pydantic
    python3 benchmarks/wide.py HOST:PORT [FILTER]

For each row whose name contains FILTER, it prints a line of JSON with this process's CPU time for a
call. The rows run with both blocking clients, and then with both clients for asyncio.
"""

import argparse
import asyncio
import contextlib
import importlib.util
import inspect
import json
import time
import uuid
from collections.abc import AsyncIterator, Callable
from typing import Any, NamedTuple

import pydantic
import servers  # noqa: F401

import quorate

TURN_SECONDS = 0.05
TURNS = 6
KEEP_SECONDS = 10
SMALL = bytes(100)
LARGE = bytes(1_000_000)


class Row(NamedTuple):
    """A row may read what the rows before it have written."""

    title: str
    ours: Callable[[], object]
    peer: Callable[[], object]
    results: tuple[object, object]


class Line(pydantic.BaseModel):
    """A part of an order."""

    sku: str
    count: int
    price: float
    note: str | None


class LineWithDefault(Line):
    """The library keeps track of its unset field."""

    note: str | None = None


class Order[L](pydantic.BaseModel):
    """The body and the result of a typed task."""

    id: str
    lines: list[L]


async def done(result: Any) -> Any:
    """Lets one row serve blocking clients and those for asyncio."""
    return await result if inspect.isawaitable(result) else result


class Families:
    """Each method gets a name for its data and an input, and yields rows."""

    def __init__(self, ours: Any, peer: Any) -> None:
        self.q, self.r, self.raw = ours, peer, peer.execute_command
        self.is_blocking = isinstance(ours, quorate.Client)

    async def values(self, key: str, value: bytes) -> AsyncIterator[Row]:
        """One key."""
        q, r = self.q, self.r
        yield Row("set", lambda: q.set(key, value), lambda: r.set(key, value), (True, True))
        yield Row("get", lambda: q.get(key), lambda: r.get(key), (value, value))
        # The library has no subscriber of live messages.
        yield Row(
            "publish live", lambda: q.call("PUBLISH", key, value), lambda: r.publish(key, value), (0, 0)
        )

    async def counters(self, key: str, _: None) -> AsyncIterator[Row]:
        """Counters, rate limits and locks."""
        q, r, raw = self.q, self.r, self.raw

        async def limit() -> bool:
            return bool(await done(q.rate_limit(key + "limiter", 10**6, per=1)))

        async def peer_limit() -> bool:
            return bool((await done(raw("RATELIMIT", key + "limiter", 10**6, "1s")))[0])

        async def lock() -> None:
            if self.is_blocking:
                with q.lock(key):
                    return
            async with q.lock(key):
                return

        async def peer_lock() -> object:
            token = await done(raw("LOCK", key, "OWNER", uuid.uuid4().hex, "TTL", 30_000, "WAIT", 30_000))
            return await done(raw("UNLOCK", key, "TOKEN", token))

        yield Row("increment", lambda: q.increment(key, 0), lambda: r.incrby(key, 0), (0, 0))
        yield Row("rate limit", limit, peer_limit, (True, True))
        yield Row("lock and unlock", lock, peer_lock, (None, 1))

    async def many_keys(self, prefix: str, count: int) -> AsyncIterator[Row]:
        """Many keys in one request."""
        q, r = self.q, self.r
        entries = {f"{prefix}{index}": SMALL for index in range(count)}
        keys, stored = list(entries), list(entries.values())

        def filled(transaction: Any) -> Any:
            for key in keys:
                transaction.set(key, SMALL)
            return transaction

        async def peer_prefix() -> object:
            values = (await done(self.raw("GETPREFIX", prefix)))[b"values"]
            return {name.decode(): value for name, value in values.items()}

        yield Row("set many", lambda: q.set_many(entries), lambda: r.mset(entries), (None, True))
        yield Row("get many", lambda: q.get_many(keys), lambda: r.mget(keys), (stored, stored))
        yield Row("get prefix", lambda: q.get_prefix(prefix), peer_prefix, (entries, entries))
        yield Row(
            "transaction",
            lambda: q.commit(filled(quorate.Transaction())),
            lambda: filled(r.pipeline()).execute(),
            (["OK"] * count, [True] * count),
        )

    async def hashes(self, key: str, count: int) -> AsyncIterator[Row]:
        """One hash."""
        q, r = self.q, self.r
        fields = {f"field:{index}": SMALL for index in range(count)}
        as_bytes = {name.encode(): value for name, value in fields.items()}
        await done(q.set_fields(key, fields))
        yield Row(
            "set fields", lambda: q.set_fields(key, fields), lambda: r.hset(key, mapping=fields), (0, 0)
        )
        yield Row("get hash", lambda: q.get_hash(key), lambda: r.hgetall(key), (fields, as_bytes))
        yield Row(
            "get field", lambda: q.get_field(key, "field:1"), lambda: r.hget(key, "field:1"), (SMALL,) * 2
        )

    async def messages(self, topic: str, bodies: list[bytes]) -> AsyncIterator[Row]:
        """A plain topic."""
        q, raw, count = self.q, self.raw, len(bodies)

        async def ours() -> object:
            await done(q.publish(topic, bodies[0]) if count == 1 else q.publish_many(topic, bodies))
            return await done(q.ack(*await done(q.fetch(topic, count=count))))

        async def peer() -> object:
            if count == 1:
                await done(raw("PUB", topic, bodies[0]))
            else:
                pipeline = self.r.pipeline()
                for body in bodies:
                    pipeline.execute_command("PUB", topic, body)
                await done(pipeline.execute())
            fetched = await done(raw("FETCH", topic, "COUNT", count))
            return await done(raw("ACK", topic, *(f"{id}@{attempt}" for id, attempt, _ in fetched)))

        yield Row("publish, fetch and ack", ours, peer, (count, count))

    async def tasks(self, name: str, count: int) -> AsyncIterator[Row]:
        """A body that returns as the result."""
        lines = [{"sku": f"sku-{index}", "count": index, "price": index + 0.5} for index in range(count)]
        unset = {"id": "order-1", "lines": lines}
        whole = {"id": "order-1", "lines": [{**line, "note": None} for line in lines]}
        bodies = {
            "typed task": Order[Line].model_validate(whole),
            "task with defaults": Order[LineWithDefault].model_validate(unset),
            "untyped task": whole,
        }
        for number, (title, body) in enumerate(bodies.items()):
            async with self._task(f"{name}{number}", title, body) as row:
                yield row

    @contextlib.asynccontextmanager
    async def _task(self, topic: str, title: str, body: Any) -> AsyncIterator[Row]:
        """The peer has no worker: it sends a job's requests in a row, and checks what it reads."""
        is_typed = isinstance(body, Order)
        kind: Any = type(body) if is_typed else Any
        write, read = (
            (kind.model_dump_json, kind.model_validate_json) if is_typed else (json.dumps, json.loads)
        )
        task, queue = quorate.Task(topic, kind, kind, keep=KEEP_SECONDS), f"{{{topic}}}peer"

        async def ours() -> object:
            return await done((await done(self.q.task(task).submit(body))).result())

        async def peer() -> object:
            await done(self.raw("PUB", queue, write(body)))
            [(id, attempt, fetched)] = await done(self.raw("FETCH", queue))
            commit = self.r.pipeline().set(f"{queue}{id}", write(read(fetched)), ex=KEEP_SECONDS)
            await done(commit.execute_command("ACK", queue, f"{id}@{attempt}").execute())
            return read(await done(self.r.get(f"{queue}{id}")))

        async def echo(job: Any) -> object:
            return job.data

        async with contextlib.AsyncExitStack() as stack:
            if self.is_blocking:
                app = quorate.App()
                app.handler(task)(lambda job: job.data)
                stack.enter_context(app.running(self.q))
            else:
                async_app = quorate.AsyncApp()
                async_app.handler(task)(echo)
                await stack.enter_async_context(async_app.running(self.q))
            yield Row(title, ours, peer, (body, body))


FAMILIES: list[tuple[Callable[[Families, str, Any], AsyncIterator[Row]], dict[str, object]]] = [
    (Families.values, {"100 B": SMALL, "1 MB": LARGE}),
    (Families.counters, {"one key": None}),
    (Families.many_keys, {"10 keys": 10, "1,000 keys": 1000}),
    (Families.hashes, {"10 fields": 10, "10,000 fields": 10_000}),
    (Families.messages, {"100 B": [SMALL], "1 MB": [LARGE], "1,000 messages": [SMALL] * 1000}),
    (Families.tasks, {"2 lines": 2, "2,000 lines": 2000}),
]


async def measure(row: Row) -> list[float]:
    """Returns the CPU time for one call of each side, in µs. The first turn warms up."""
    seconds, calls = [0.0, 0.0], [0, 0]
    for turn in range(TURNS + 1):
        for side, call in enumerate((row.ours, row.peer)):
            before, until = time.process_time(), time.monotonic() + TURN_SECONDS
            count, result = 0, None
            while count == 0 or time.monotonic() < until:
                count, result = count + 1, await done(call())
            if turn:
                seconds[side] += time.process_time() - before
                calls[side] += count
            assert result == row.results[side], f"{row.title} has the result {result!r:.200}"
    return [round(1e6 * total / count, 1) for total, count in zip(seconds, calls, strict=True)]


async def run(families: Families, wanted: str) -> None:
    """Prints the rows of one pair of clients."""
    for family, sizes in FAMILIES:
        for size, given in sizes.items():
            async for row in family(families, f"wide:{uuid.uuid4().hex[:8]}:", given):
                name = f"{row.title}, {size}, {'blocking' if families.is_blocking else 'asyncio'}"
                await done(row.ours())
                if wanted in name:
                    ours, peer = await measure(row)
                    line = {"name": name, "peer": "redis-py", "ours_us": ours, "peer_us": peer}
                    print(json.dumps(line), flush=True)


async def main(address: str, wanted: str) -> None:
    """Runs the rows with both pairs of clients."""
    redis, async_redis = map(importlib.import_module, ("redis", "redis.asyncio"))
    url, peer_url = f"quorate://{address}", f"redis://{address}?protocol=3"
    with quorate.connect(url) as ours, redis.from_url(peer_url) as peer:
        await run(Families(ours, peer), wanted)
    async with quorate.AsyncClient(url) as async_ours, async_redis.from_url(peer_url) as async_peer:
        await run(Families(async_ours, async_peer), wanted)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("address", metavar="HOST:PORT")
    parser.add_argument("filter", nargs="?", default="")
    arguments = parser.parse_args()
    if not importlib.util.find_spec("hiredis"):
        parser.error("the peer needs hiredis: pip install 'redis[hiredis]'")
    asyncio.run(main(arguments.address, arguments.filter))
