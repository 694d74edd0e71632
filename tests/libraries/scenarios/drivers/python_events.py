"""What both Python drivers share. Importing it selects the package of this checkout."""

import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[4] / "client" / "python"))

import quorate

PAUSE = 0.03


def report(*words: object) -> None:
    # One system call, so that the lines of threads do not mix.
    os.write(1, " ".join(map(str, words)).encode() + b"\n")


def report_failure(name: str, error: Exception) -> None:
    kinds: dict[type, str] = {quorate.AuthError: "auth", quorate.InDoubtError: "in-doubt"}
    report("failed", name, kinds.get(type(error), "other"), *f"{type(error).__name__} {error}".split())
