"""Uses Quorate as an application with redis-py does. Arguments: the client ports of three nodes."""

import logging
import sys

import redis

# redis-py 5 logs every message of a RESP3 subscription, but this script must print only its result.
logging.disable(logging.INFO)

ports = [int(port) for port in sys.argv[1:]]


def check_node(port, other, **options):
    """Uses keys, locks and queues through one node, and checks them through another."""
    r = redis.Redis(port=port, decode_responses=True, **options)
    o = redis.Redis(port=other, decode_responses=True, **options)
    assert r.ping()
    assert r.set("py:key", "value")
    assert o.get("py:key") == "value"
    assert o.get("py:nothing") is None
    assert r.set("py:key", "other", nx=True) is None
    assert r.set("py:key", "other", xx=True)
    assert r.set("py:brief", "x", px=60000)
    assert 0 < r.pttl("py:brief") <= 60000
    assert r.set("py:brief", "x", ex=60, get=True) == "x"
    assert r.expire("py:key", 100) and r.ttl("py:key") == 100
    assert r.ttl("py:nothing") == -2
    assert r.delete("py:counter") in (0, 1)
    assert [r.incr("py:counter"), o.incr("py:counter", 4), r.decr("py:counter")] == [1, 5, 4]
    assert r.exists("py:key", "py:counter", "py:nothing") == 2
    pipe = r.pipeline(transaction=False)
    for n in range(100):
        pipe.set(f"py:{n}", n)
    assert pipe.execute() == [True] * 100
    assert r.delete(*[f"py:{n}" for n in range(100)]) == 100
    try:
        r.incr("py:key")
        raise AssertionError("INCR of a text must fail")
    except redis.ResponseError as error:
        assert "not an integer" in str(error)

    strings(r, o)
    transactions(r, o)
    live_messages(r, o)
    scripts(r, o)

    token = r.execute_command("LOCK", "py:lock", "OWNER", "a", "TTL", 60000)
    assert isinstance(token, int) and token > 0
    assert o.execute_command("LOCK", "py:lock", "OWNER", "b") is None
    assert o.execute_command("UNLOCK", "py:lock", "OWNER", "a", "TOKEN", token) == 1
    again = o.execute_command("LOCK", "py:lock", "OWNER", "b")
    assert again > token
    assert r.execute_command("UNLOCK", "py:lock", "OWNER", "b", "TOKEN", again) == 1

    topic = f"py:jobs:{port}:{options.get('protocol')}"
    first = r.execute_command("PUB", topic, "hello", "ID", "once")
    assert r.execute_command("PUB", topic, "hello", "ID", "once") == first
    assert o.execute_command("FETCH", topic) == [[first, 1, "hello"]]
    assert o.execute_command("FETCH", topic) is None
    assert o.execute_command("ACK", topic, f"{first}@1") == 1

    assert r.info()["redis_version"]
    assert r.config_get("appendonly") == {"appendonly": "yes"}
    assert r.client_setname("py") and r.client_getname() == "py"
    assert r.client_id() > 0
    assert r.command_count() > 30
    r.close()
    o.close()


def strings(r, o):
    """Checks the commands for strings other than GET and SET."""
    names = [f"py:many:{n}" for n in range(5000)]
    assert r.mset({name: n for n, name in enumerate(names)})
    assert o.mget(names + ["py:nothing"]) == [str(n) for n in range(5000)] + [None]
    assert sorted(o.scan_iter("py:many:*", count=500)) == sorted(names)
    assert sorted(r.keys("py:many:29?")) == [f"py:many:29{n}" for n in range(10)]
    assert r.dbsize() >= 5000
    assert o.delete(*names) == 5000 and list(r.scan_iter("py:many:*")) == []
    assert r.execute_command("SETEX", "py:s", 100, "Hello") and r.execute_command("SETNX", "py:s", "x") in (0, False)
    assert r.append("py:s", " World") == 11 and o.getrange("py:s", -5, -1) == "World"
    assert r.setrange("py:s", 6, "Redis") == 11 and o.strlen("py:s") == 11
    assert r.getex("py:s", persist=True) == "Hello Redis" and o.ttl("py:s") == -1
    assert r.expireat("py:s", 4102444800) and o.expiretime("py:s") == 4102444800
    assert r.expire("py:s", 5, gt=True) is False and r.persist("py:s") is True
    assert r.type("py:s") == "string" and r.type("py:nothing") == "none"
    assert r.execute_command("GETSET", "py:s", "new") == "Hello Redis" and o.getdel("py:s") == "new"
    assert o.exists("py:s") == 0
    assert r.set("py:s", 1) and [o.get("py:s"), o.get("py:s")] == ["1", "1"]
    assert r.flushall() and o.get("py:s") is None and o.dbsize() == 0


def transactions(r, o):
    """Checks transactions. The default pipeline of redis-py sends MULTI and EXEC."""
    r.delete("{py}a", "{py}b")
    pipe = r.pipeline()
    assert pipe.set("{py}a", 1).incr("{py}a").get("{py}a").append("{py}b", "x").execute() == [True, 2, "2", 1]
    # The cluster has one shard. So a transaction can use any keys, and one call of SCAN returns all
    # three keys.
    assert r.pipeline().set("py:1", 1).set("py:2", 2).set("py:3", 3).execute() == [True] * 3
    cursor, names = o.scan(0, match="py:?", count=1000)
    assert cursor == 0 and sorted(names) == ["py:1", "py:2", "py:3"]
    try:
        r.pipeline().set("{py}a", 1).execute_command("LOCK", "py:lock", "WAIT", 5).execute()
        raise AssertionError("LOCK with WAIT in a transaction must fail")
    except redis.ResponseError as error:
        assert "between MULTI and EXEC" in str(error), error
    with r.pipeline() as pipe:
        pipe.watch("{py}a")
        seen = int(pipe.get("{py}a"))
        o.incr("{py}a")
        pipe.multi()
        pipe.set("{py}a", seen + 10)
        try:
            pipe.execute()
            raise AssertionError("EXEC must fail after a change of the watched key")
        except redis.WatchError:
            pass
        assert o.get("{py}a") == "3"
    r.transaction(lambda pipe: (pipe.get("{py}a"), pipe.multi(), pipe.incrby("{py}a", 7)), "{py}a")
    assert o.get("{py}a") == "10"
    assert [r.get("{py}a"), r.get("{py}a")] == ["10", "10"]
    assert r.pipeline().get("{py}a").get("{py}a").execute() == ["10", "10"], "a cached key in a transaction"
    assert r.pipeline().execute() == []


def scripts(r, o):
    """Checks Lua scripts, with which redis-py releases and extends its locks."""
    with r.lock("py:lua", timeout=60) as lock:
        assert not o.lock("py:lua", blocking=False).acquire(), "another client must not get the lock"
        assert lock.extend(10) and 60000 < r.pttl("py:lua") <= 70000
        assert lock.reacquire() and 50000 < r.pttl("py:lua") <= 60000
    assert r.get("py:lua") is None, "the lock must be released"
    lost = o.lock("py:lua", timeout=60)
    assert lost.acquire() and o.delete("py:lua") == 1
    try:
        lost.release()
        raise AssertionError("a lost lock must not be released")
    except redis.exceptions.LockError:
        pass

    # The second client runs a script that only the first one has loaded.
    add = r.register_script("return redis.call('incrby', KEYS[1], ARGV[1])")
    r.delete("py:sum")
    assert [add(keys=["py:sum"], args=[2]), o.evalsha(add.sha, 1, "py:sum", 3)] == [2, 5]
    assert o.script_exists(add.sha) == [True] and o.script_exists("f" * 40) == [False]
    assert o.eval("return {KEYS[1], ARGV[1], 3.9, false}", 1, "a", "b") == ["a", "b", 3, None]
    try:
        r.evalsha("f" * 40, 0)
        raise AssertionError("an unknown script must be refused")
    except redis.exceptions.NoScriptError:
        pass


def live_messages(r, o):
    """Checks that a subscriber of one node gets messages that are published through another."""
    with r.pubsub(ignore_subscribe_messages=True) as subscriber:
        subscriber.subscribe("py:news")
        subscriber.psubscribe("py:*")
        while o.pubsub_numsub("py:news") != [("py:news", 1)] or o.pubsub_numpat() != 1:
            subscriber.get_message(timeout=0.01)
        assert o.publish("py:news", "hello") == 2
        received = []
        while len(received) < 2:
            message = subscriber.get_message(timeout=1)
            received += [(message["type"], message["channel"], message["data"])] if message else []
        assert received == [("message", "py:news", "hello"), ("pmessage", "py:news", "hello")]
        assert o.pubsub_channels("py:*") == ["py:news"]
        subscriber.unsubscribe()
        subscriber.punsubscribe()


for port, other in zip(ports, ports[1:] + ports[:1]):
    for protocol in (2, 3):
        check_node(port, other, protocol=protocol)
    check_node(port, other)
print("all checks passed")
