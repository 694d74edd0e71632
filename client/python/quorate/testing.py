"""A real node for the tests of an application.

    pytest_plugins = ["quorate.testing"]

    def test_reports(quorate_node):
        quorate_node.attach(app.q)

Without pytest, use `with Node() as node`.
"""

import contextlib
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

from ._async_client import AsyncClient
from ._blocking import Client, inner_of
from ._errors import UnavailableError, UsageError

__all__ = ["Node"]

_START_WITHIN = 60.0
_STARTED = re.compile(r"clients (127\.0\.0\.1:\d+).*the cluster has feature level", re.DOTALL)


class Node:
    """Starts an empty node, on free ports and in a temporary directory. Use it with `with`.

    `server` is the program: by default QUORATE_SERVER_BINARY, and then `quorate-server` in PATH
    or among the programs of this Python environment. The node ends with this process at the latest.
    """

    url: str
    """The URL for clients. It has no path, so `url + "/1"` names database 1."""

    def __init__(self, *, server: str | os.PathLike[str] | None = None) -> None:
        name = os.fspath(server or os.environ.get("QUORATE_SERVER_BINARY") or "quorate-server")
        if not (program := shutil.which(name) or shutil.which(name, path=sysconfig.get_path("scripts"))):
            advice = "put quorate-server into PATH, or its path into QUORATE_SERVER_BINARY"
            raise UsageError(f"cannot find the program {name!r}; {advice}")
        self._cleanups = contextlib.ExitStack()
        try:
            self.url = f"quorate://{self._start(program)}"
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Node:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def attach(self, *clients: Client | AsyncClient) -> None:
        """Makes existing clients and their workers use this node, until it is closed.

        Call it while they are idle. A closed client opens again. Each keeps its database.
        """
        for client in clients:
            self._cleanups.enter_context(inner_of(client)._core.redirected(self.url))

    def close(self) -> None:
        """Stops the node, and deletes its data."""
        self._cleanups.close()

    def _start(self, program: str) -> str:
        directory = Path(tempfile.mkdtemp(prefix="quorate-"))
        command = [program, f"--data-dir={directory / 'data'}"]
        command += [f"--{flag}=127.0.0.1:0" for flag in ("listen", "peer-listen", "admin-listen")]
        # The node would take these variables as its settings.
        variables = {k: v for k, v in os.environ.items() if not k.startswith(("QUORATE_", "RUST_LOG"))}
        with (directory / "log").open("wb") as output, (directory / "log").open(errors="replace") as log:
            guard = subprocess.Popen(
                [sys.executable, "-IS", Path(__file__).with_name("_node_guard.py"), directory, *command],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                env=variables,
                start_new_session=True,
            )
            # A forked child may keep the pipe open.
            self._cleanups.callback(guard.communicate, b"\n")
            return _wait_for_start(program, guard, log)


def _wait_for_start(program: str, guard: subprocess.Popen[bytes], log: TextIO) -> str:
    text, until = "", time.monotonic() + _START_WITHIN
    while not (started := _STARTED.search(text := text + log.read())):
        if guard.poll() is not None or time.monotonic() > until:
            lines = (text + log.read())[-2000:]
            raise UnavailableError(f"{program} failed to start:\n{lines}")
        time.sleep(0.005)
    return started[1]


if "pytest" in sys.modules:
    import pytest

    __all__ += ["quorate_node"]

    @pytest.fixture
    def quorate_node(monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
        """An empty node for one test. QUORATE_URL names it for clients that the test creates."""
        with Node() as node:
            monkeypatch.setenv("QUORATE_URL", node.url)
            monkeypatch.delenv("QUORATE_CA_FILE", raising=False)
            yield node
