"""What git knows about the files on which the result of a stage depends."""

import hashlib
import os
import re
import subprocess
from functools import cache

from .table import Kind, Stage

NO_INPUT = ".ci/passed .ci/run .ci/cached .ci/gate .ci/tests .ci/stages"
"""These decide when a stage runs, not what it finds. Of .ci/stages, only the commands of the stage count."""
VARIABLES = re.compile(r"QUORATE_.*|RUSTFLAGS|CARGO_PROFILE_.*")
"""These can change what a test checks, for example its seeds."""
FUNCTION = re.compile(r"^(\w+_[\w-]+)\(\) \{(?: .*\}|(?s:.*?)\n\})$", re.MULTILINE)


@cache
def _git(*words: str) -> str:
    return subprocess.run(["git", *words], stdout=subprocess.PIPE, text=True, check=True).stdout


def present_commit() -> str:
    return _git("rev-parse", "--short=8", "HEAD").strip()


def _commands(stage: Stage) -> list[str]:
    """Returns the lines of .ci/stages without comments, other stages, and their builds."""
    used = {f"stage_{stage.name}", *(f"build_{name}" for name in stage.needs.split())}

    def if_used(function: re.Match[str]) -> str:
        return function[0] if function[1] in used or not function[1].startswith(("stage_", "build_")) else ""

    lines = FUNCTION.sub(if_used, _git("show", ":.ci/stages")).splitlines()
    return [line for line in lines if line and not line.lstrip().startswith("#")]


def hash_of(stage: Stage) -> str:
    """The hash is the same on each machine, so a pass can be committed."""
    if stage.kind is Kind.NARROW:
        files = _git("ls-files", "--stage", "--", *stage.own.split())
    else:
        files = _git("ls-files", "--stage", "--", ".", *(f":!{path}" for path in f"{NO_INPUT} {stage.unread}".split()))
        # Each manifest can change the features of all crates.
        files += _git("ls-files", "--stage", "--", "*Cargo.toml")
    variables = sorted(f"{name}={value}" for name, value in os.environ.items() if VARIABLES.fullmatch(name))
    return hashlib.sha256(os.fsencode("\n".join([files, *_commands(stage), *variables]))).hexdigest()[:16]


def own_files_changed(stage: Stage, commit: str) -> bool:
    """Also true if this clone lacks the commit."""
    words = ["git", "diff", "--cached", "--quiet", f"{commit}^{{commit}}", "--", *stage.own.split()]
    return subprocess.run(words, stderr=subprocess.DEVNULL, check=False).returncode != 0
