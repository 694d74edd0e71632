"""Django's cache in database 1 is cleared and overfilled while a chord of Celery is half done."""

import sys
import threading

import redis
from celery import Celery, chord
from celery.contrib.testing.worker import start_worker
from django.conf import settings
from django.core.cache import cache

import quorate.celery  # noqa: F401
from checks import across_failover, equal
from nodes import PATIENCE, poll

PARTS = 20
# Three times the memory that run.py allows for keys.
PAGES, PAGE = 1500, b"x" * 32_768

CACHE_URL = f"redis://{sys.argv[1]}/1"
settings.configure(
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": CACHE_URL}}
)
app = Celery(broker=f"quorate://{sys.argv[2]}", backend=f"quorate://{sys.argv[2]}")
cached, durable = redis.from_url(CACHE_URL), redis.from_url(f"redis://{sys.argv[1]}/0")
may_finish = threading.Event()
runs = []


@app.task
def square(number):
    runs.append(number)
    if number >= PARTS // 2:
        may_finish.wait()
    return number * number


@app.task
def collect(squares):
    runs.append(PARTS)
    return squares


def overfill_and_clear():
    for number in range(PAGES):
        cache.set(f"page:{number}", PAGE)
    equal(cache.get(f"page:{PAGES - 1}"), PAGE)
    assert PAGES / 6 < cached.dbsize() < PAGES / 2, cached.dbsize()
    cache.clear()
    equal(cached.dbsize(), 0)
    equal(cache.get(f"page:{PAGES - 1}"), None)


def count_visit(number, repeats):
    equal(cache.add("visits", 0), number == 1)
    assert number <= cache.incr("visits") <= number + repeats
    values = {"user": number, "cart": [number]}
    cache.set_many(values)
    equal(cache.get_many(values), values)


with start_worker(app, PARTS, "threads", perform_ping_check=False, shutdown_timeout=PATIENCE):
    try:
        result = chord([square.s(number) for number in range(PARTS)], collect.s()).delay()
        poll("half of the parts are done", lambda: result.parent.completed_count() == PARTS // 2)
        keys = durable.keys()
        assert len(keys) > PARTS // 2, keys
        overfill_and_clear()
        across_failover(count_visit)
        overfill_and_clear()
        equal(durable.exists(*keys), len(keys))
        equal(result.ready(), False)
    finally:
        may_finish.set()
    equal(result.get(PATIENCE), [number * number for number in range(PARTS)])
equal(sorted(runs), list(range(PARTS + 1)))
