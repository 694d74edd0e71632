"""Flask-Caching beside a million other keys. It clears with KEYS and one DEL."""

import sys

import redis
from flask import Flask
from flask_caching import Cache

from checks import across_failover, equal

OTHER_KEYS = 1_000_000

app = Flask(__name__)
cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": f"redis://{sys.argv[1]}"})
database = redis.from_url(f"redis://{sys.argv[2]}", socket_timeout=60)
misses = []


@app.get("/pages/<int:number>")
@cache.cached()
def page(number):
    misses.append(number)
    return f"page {number}"


def visit_twice(number, repeats=0):
    for _ in range(2):
        equal(app.test_client().get(f"/pages/{number}").text, f"page {number}")
    assert number <= len(misses) <= number + repeats, (number, len(misses))


def clear(count):
    equal(database.dbsize(), OTHER_KEYS + count)
    equal(cache.clear(), True)
    equal(database.dbsize(), OTHER_KEYS)


# Otherwise Flask-Caching treats an error as a miss.
app.debug = True
for first in range(0, OTHER_KEYS, 1000):
    database.mset({f"other:{number}": number for number in range(first, first + 1000)})
cache.set("only", 1)
clear(1)

rounds = across_failover(visit_twice)

users = {f"users/{number}": number for number in range(30_000)}
equal(cache.set_many(users), list(users))
equal(cache.get_many("users/29999", "users/30000"), [29_999, None])
clear(rounds + len(users))
misses.clear()
visit_twice(1)
equal(database.mget("other:0", "other:999999"), [b"0", b"999999"])
