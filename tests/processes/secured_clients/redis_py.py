"""Uses redis-py as a user with the prefix `app:`. Arguments: the URL and the CA file."""

import sys

import redis

url, ca_file = sys.argv[1:]


def refused(error_type, call):
    try:
        call()
    except error_type:
        return True
    return False


for protocol in (2, 3):
    r = redis.from_url(url, ssl_ca_certs=ca_file, protocol=protocol, decode_responses=True)
    assert r.acl_whoami() == "app"
    assert r.set("app:n", protocol) and r.get("app:n") == str(protocol)
    assert r.pipeline().incr("app:n").get("app:n").execute() == [protocol + 1, str(protocol + 1)]
    assert list(r.scan_iter("app:*")) == ["app:n"]
    assert refused(redis.exceptions.NoPermissionError, lambda: r.get("other:n"))

    with r.lock("app:lock", timeout=60) as lock:
        assert lock.owned() and lock.extend(60) and lock.reacquire()
        assert not r.lock("app:lock").acquire(blocking=False)
    assert not lock.locked()

    with r.pubsub() as news:
        news.subscribe("app:news")
        assert news.get_message(timeout=60)["type"] == "subscribe"
        r.publish("app:news", "hello")
        assert news.get_message(timeout=60)["data"] == "hello"
    r.close()

    once = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
    wrong = redis.from_url(url.replace("@", "x@"), ssl_ca_certs=ca_file, protocol=protocol, retry=once)
    assert refused(redis.exceptions.AuthenticationError, wrong.ping)

print("all checks passed")
