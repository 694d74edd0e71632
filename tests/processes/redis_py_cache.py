"""Tests the client-side cache of redis-py. Arguments: the client ports of three nodes."""

import socket
import sys
import time

import redis
from redis.cache import CacheConfig, CacheKey

ports = [int(port) for port in sys.argv[1:]]


def caching(port):
    return redis.Redis(port=port, protocol=3, decode_responses=True, cache_config=CacheConfig(max_size=1000))


def cached(client, key):
    """The value of a key in the client's cache, without a request."""
    entry = client.get_cache().get(CacheKey(command="GET", redis_keys=(key,), redis_args=("GET", key)))
    return entry.cache_value if entry else None


def wait_for(what, check):
    deadline = time.monotonic() + 30
    while not check():
        assert time.monotonic() < deadline, f"timed out while waiting for: {what}"
        time.sleep(0.005)


def read_until_cached(client, key, value):
    """Reads a key until the client has cached it.

    The client handles invalidations only when it sends a request, so this also sends PINGs.
    """

    def check():
        assert client.get(key) == value
        client.ping()
        return cached(client, key) == value

    wait_for(f"{key} in the cache", check)


def test_invalidation(port, other):
    """Checks that a client drops a cached key when another node receives a write of this key."""
    reader, writer = caching(port), redis.Redis(port=other, decode_responses=True)
    for n in range(5):
        writer.set("py:k", n)
        wait_for("the new value", lambda: reader.get("py:k") == str(n))
        read_until_cached(reader, "py:k", str(n))
    # The client reads from its own memory, so the node sees a read only after an invalidation.
    hits = reader.info("stats")["keyspace_hits"]
    for _ in range(100):
        assert reader.get("py:k") == "4"
    assert 0 < hits <= reader.info("stats")["keyspace_hits"] < hits + 10
    writer.delete("py:k")
    wait_for("the deletion of the key", lambda: reader.get("py:k") is None)
    writer.mset({"{py}a": 1, "{py}b": 2})
    for value in ("1", "7"):
        wait_for("the new values of all keys", lambda: reader.mget("{py}a", "{py}b") == [value, "2"])
        assert reader.strlen("{py}a") == 1 and reader.exists("{py}a") == 1
        writer.set("{py}a", 7)
    read_until_cached(reader, "{py}a", "7")
    writer.flushall()
    wait_for("an empty store", lambda: reader.get("{py}a") is None)
    reader.close()


def test_lost_connection(port, other):
    """The client clears its cache when it loses its connection, because it would miss invalidations."""
    reader, writer = caching(port), redis.Redis(port=other, decode_responses=True)
    writer.set("py:lost", "old")
    read_until_cached(reader, "py:lost", "old")
    connection = reader.connection_pool.get_connection()
    raw = connection._conn._sock
    reader.connection_pool.release(connection)
    raw.shutdown(socket.SHUT_RDWR)
    writer.set("py:lost", "new")
    wait_for("the new value", lambda: reader.get("py:lost") == "new")
    read_until_cached(reader, "py:lost", "new")
    writer.set("py:lost", "newer")
    wait_for("the value after the new one", lambda: reader.get("py:lost") == "newer")
    reader.close()


for port, other in zip(ports, ports[1:] + ports[:1]):
    test_invalidation(port, other)
    test_lost_connection(port, other)
print("all checks passed")
