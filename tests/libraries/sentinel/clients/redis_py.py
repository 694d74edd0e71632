"""A counter and locks with redis-py."""

import contextlib
import json
import os
import sys

from redis import RedisError, Sentinel
from redis.exceptions import LockNotOwnedError


def connect():
    addresses = [address.split(":") for address in os.environ["SENTINELS"].split(",")]
    options = {}
    if os.environ["CA_FILE"]:
        options = {
            "ssl": True,
            "ssl_ca_certs": os.environ["CA_FILE"],
            "username": os.environ["REDIS_USER"],
            "password": os.environ["REDIS_PASSWORD"],
        }
    sentinel = Sentinel([(host, int(port)) for host, port in addresses], sentinel_kwargs=options, **options)
    return sentinel.master_for("quorate")


def answer(client, request):
    match request:
        case ["count"]:
            return client.incr("shop:count")
        case ["lock", name, owner, seconds]:
            return client.lock(name, timeout=int(seconds)).acquire(blocking=False, token=owner)
        case ["unlock", name, owner]:
            with contextlib.suppress(LockNotOwnedError):
                client.lock(name).do_release(owner)
            return True
    raise ValueError(request)


def main():
    client = connect()
    for line in sys.stdin:
        try:
            print(json.dumps(answer(client, line.split())), flush=True)
        except RedisError as error:
            print(f"{type(error).__name__}: {error}", file=sys.stderr)
            print("error", flush=True)


if __name__ == "__main__":
    main()
