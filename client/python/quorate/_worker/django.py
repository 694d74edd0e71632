"""Does around each job what Django does around each request. It never imports Django first."""

import sys
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from importlib import import_module
from typing import Any
from weakref import WeakKeyDictionary

from .._hooks import Hook
from .job import Job

# A `threading.local` from before the patch of gevent would be shared by all greenlets.
_caches_of: WeakKeyDictionary[threading.Thread, dict[str, Any]] = WeakKeyDictionary()


class DjangoHook(Hook):
    def __init__(self, *, is_blocking: bool) -> None:
        self._is_blocking = is_blocking

    def around_handle(self, job: Job) -> AbstractContextManager[object]:
        if not getattr(getattr(sys.modules.get("django.conf"), "settings", None), "configured", False):
            return super().around_handle(job)
        return _in_thread(import_module("django.db")) if self._is_blocking else _with_own_thread()


@contextmanager
def _in_thread(db: Any) -> Iterator[None]:
    # Django keeps the clients of its caches in context variables, which end with the job.
    caches: Any = getattr(sys.modules.get("django.core.cache"), "caches", None)
    kept = _caches_of.setdefault(threading.current_thread(), {})
    for alias, cache in kept.items() if caches else ():
        caches[alias] = cache
    db.reset_queries()
    db.close_old_connections()
    try:
        yield
    finally:
        if caches := getattr(sys.modules.get("django.core.cache"), "caches", None):
            kept.update((it, caches[it]) for it in caches if hasattr(caches._connections, it))
        # The job has had its effects, so it must not fail here.
        with suppress(db.Error):
            db.close_old_connections()


@contextmanager
def _with_own_thread() -> Iterator[None]:
    """Like asgiref's `ThreadSensitiveContext`, but its end does not wait for a query that hangs."""
    sync = import_module("asgiref.sync")
    sync.SyncToAsync.thread_sensitive_context.set(context := sync.ThreadSensitiveContext())
    try:
        yield
    finally:
        if executor := sync.SyncToAsync.context_to_thread_executor.pop(context, None):
            executor.submit(import_module("django.db").connections.close_all)
            executor.shutdown(wait=False)
