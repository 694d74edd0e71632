"""The state that a client shares with its locks, workers and views, and when it begins anew."""

import atexit
import os
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

from ._errors import UsageError
from ._hooks import Hook
from ._io.dial import Dialer
from ._io.mutex import new_mutex
from ._io.runtime import Runtime
from ._io.threads import ThreadRuntime, run
from ._io.transport import Transport
from ._leases import LeaseKeeper
from ._protocol.ports import clock
from ._protocol.url import DATABASES, parse_url
from ._tasks.setup import TopicSetups
from ._values import ValuePolicy

_DEFAULT_URL = "quorate://127.0.0.1"
_CLOSE_WITHIN = 3.0
_EXIT_WITHIN = 1.0

_cores: weakref.WeakSet[Core] = weakref.WeakSet()
# By process id, because a mutex of the parent may be held for ever.
_fork_mutexes: dict[int, threading.RLock] = {}


class Core:
    def __init__(
        self,
        url: str | None,
        ca_file: str | os.PathLike[str] | None,
        database: int | None,
        runtime: Callable[[Dialer], Runtime],
        strict: bool | None,
        exact_values: bool,
    ) -> None:
        if not isinstance(strict, bool | None):
            raise TypeError(f"strict must be True or False, not {strict!r}")
        if not isinstance(exact_values, bool):
            raise TypeError(f"exact_values must be True or False, not {exact_values!r}")
        self.allows_partial_commits = strict is False
        self.values = ValuePolicy(refuses=exact_values)
        if url is None:
            self._url = parse_url(os.environ.get("QUORATE_URL") or _DEFAULT_URL, "QUORATE_URL")
        elif isinstance(url, str):
            self._url = parse_url(url)
        else:
            raise UsageError("the URL must be one string, such as 'quorate://host1,host2:7411'")
        if database is not None:
            if isinstance(database, bool) or not isinstance(database, int) or database not in DATABASES:
                raise UsageError(f"database must be an integer from 0 to 15, not {database!r}")
            self._url = replace(self._url, database=int(database))
        ca_file = ca_file or os.environ.get("QUORATE_CA_FILE")
        if not (self._url.is_tls or ca_file):
            self._url.check_login_without_tls()
        self._dialer = Dialer(self._url.is_tls, os.fspath(ca_file) if ca_file else None)
        self.hooks: tuple[Hook, ...] = ()
        self._new_runtime = runtime
        self._is_closed = False
        self._begin()
        _cores.add(self)

    def __repr__(self) -> str:
        nodes = ",".join(map(str, self._url.addresses))
        return f"{nodes}/{self._url.database}" if self._url.database else nodes

    @property
    def transport(self) -> Transport:
        return self.keeper.transport

    @property
    def keeper(self) -> LeaseKeeper:
        runtime = self._keeper.transport.runtime
        if runtime.is_inherited:
            self.after_fork()
        elif runtime.is_left_behind():
            with runtime.mutex:
                if runtime is self._keeper.transport.runtime:
                    self._begin_again()
        return self._keeper

    @property
    def setups(self) -> TopicSetups:
        _ = self.keeper  # After a fork or in a new event loop, this begins anew.
        return self._setups

    @contextmanager
    def redirected(self, url: str) -> Iterator[None]:
        before = self._url, self._dialer
        self._url, self._dialer = replace(parse_url(url), database=self._url.database), Dialer(False, None)
        self._begin_again()
        try:
            yield
        finally:
            self._url, self._dialer = before
            self._begin_again()

    def _begin_again(self) -> None:
        self._end(self._keeper)
        self._is_closed = False
        self._begin()

    def _end(self, keeper: LeaseKeeper) -> None:
        with keeper.transport.runtime.mutex:
            keeper.end_all()
            if not keeper.transport.is_closed:
                keeper.transport.close()
        if keeper is self._keeper:
            self._is_closed = True
            # It would keep the transport alive, and so a client to which its callbacks refer.
            self._finalizer.detach()

    def _begin(self) -> None:
        transport = Transport(self._url, self._new_runtime(self._dialer))
        self._finalizer = weakref.finalize(self, transport.runtime.call_soon, transport.close)
        self._finalizer.atexit = False
        self._setups = TopicSetups(transport)
        self._keeper = LeaseKeeper(transport)

    def after_fork(self) -> None:
        """After a fork without hooks, several threads may come here with their first calls."""
        with _fork_mutexes.setdefault(os.getpid(), new_mutex()):
            runtime = self._keeper.transport.runtime
            if runtime.is_inherited:
                self._finalizer.detach()
                runtime.forget_after_fork()
                if not self._is_closed:
                    self._begin()

    async def close(self) -> None:
        keeper = self.keeper
        transport = keeper.transport
        if transport.is_closed:
            return
        try:
            with transport.runtime.mutex:
                keeper.close(_CLOSE_WITHIN)
            await transport.settle(clock() + _CLOSE_WITHIN)
        finally:
            self._end(keeper)
        transport.runtime.let_threads_rest()


def _after_fork() -> None:
    """A child that never calls would otherwise keep the connections of its parent open."""
    for core in list(_cores):
        core.after_fork()


@atexit.register
def _before_exit() -> None:
    """The clients stay open, because other functions of `atexit` may still need them."""
    deadline = clock() + _EXIT_WITHIN
    for core in list(_cores):
        # A signal that ends the program may have left a lock that is given back in the background.
        if isinstance(core.transport.runtime, ThreadRuntime):
            run(core.transport.settle(deadline))
        core.transport.close_sessions()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
