"""Starts the programs in clients/, and sends them requests. README.md describes these."""

import json
import os
import subprocess
import sys
from pathlib import Path

from nodes import clean_environment
from sentinels import Settings

CLIENTS = Path(__file__).resolve().parent / "clients"
NAMES = [
    "redis-py",
    "ioredis",
    "node-redis",
    "go-redis",
    "lettuce",
    "lettuce-master-replica",
    "redisson",
    "jedis",
    "predis",
    "phpredis",
    "redis-rb",
]


class RequestError(Exception):
    """The application got an error, so its request may or may not have taken effect."""


def command_of(name: str, built: Path) -> list[str | Path]:
    def java(*arguments: str) -> list[str | Path]:
        class_path = os.pathsep.join([str(built / "classes"), (built / "jars").read_text()])
        return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", class_path, *arguments]

    match name:
        case "redis-py":
            return [sys.executable, "-B", CLIENTS / "redis_py.py"]
        case "ioredis" | "node-redis":
            return ["node", CLIENTS / f"{name}.mjs"]
        case "go-redis":
            return [built / "go-redis"]
        case "lettuce":
            return java("LettuceShop")
        case "lettuce-master-replica":
            return java("-DmasterReplica=true", "LettuceShop")
        case "redisson":
            return java("RedissonShop")
        case "jedis":
            return java("JedisShop")
        case "predis" | "phpredis":
            return ["php", "-d", "display_errors=stderr", CLIENTS / f"{name}.php"]
        case "redis-rb":
            return ["ruby", CLIENTS / "redis_rb.rb"]
    raise ValueError(f"there is no program for {name}")


class Program:
    def __init__(self, command: list[str | Path], settings: Settings, log: Path) -> None:
        environment = clean_environment() | {
            "SENTINELS": ",".join(settings.sentinels),
            "CA_FILE": str(settings.ca_file or ""),
            "REDIS_USER": settings.user,
            "REDIS_PASSWORD": settings.password,
        }
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, env=environment
            )

    def ask(self, *words: object) -> int | bool:
        self._process.stdin.write(" ".join(map(str, words)).encode() + b"\n")
        self._process.stdin.flush()
        reply = self._process.stdout.readline()
        assert reply, "the program has ended"
        if reply == b"error\n":
            raise RequestError
        return json.loads(reply)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
