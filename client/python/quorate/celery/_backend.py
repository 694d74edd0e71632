"""The result backend. A result is a key that expires, and a caller waits for its next version."""

import functools
import logging
import math
import random
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from celery import exceptions, maybe_signature, states
from celery.backends.base import KeyValueStoreBackend
from celery.result import GroupResult, ResultSet, allow_join_result

from .._arguments import OMITTED, Name, millis, word
from .._blocking import Client
from .._errors import (
    AuthError,
    Error,
    InDoubtError,
    RefusedError,
    TooLargeError,
    UnavailableError,
    UsageError,
    is_transient,
)
from .._io import green
from .._observers import WAIT_MAX
from .._protocol.ports import clock
from ._callbacks import Callbacks
from ._chords import Chord
from ._settings import Settings, UrlParts, masked, shared_client
from ._state_logs import shared_logs, states_after
from ._warnings import check_backend, warn_of_ignored, warn_once

Meta = dict[str, Any]

_KEYS_PER_READ = 1024
# The parts of a chord must outlive the slowest one, even if results expire soon.
_CHORD_TTL_MIN = 7 * 86_400
# A wait that is almost over still gives its last read this time.
_READ_WITHIN_MIN = 1.0
_ERROR_PAUSE = 1.0
_STATE_LOG_TTL = 60

log = logging.getLogger("quorate")


def _get_many(client: Client, keys: Sequence[Name], step: int = 1) -> list[bytes | None]:
    """Reads in parts, each a multiple of `step`, if one request cannot hold all keys or values."""
    if len(keys) <= _KEYS_PER_READ:
        try:
            return client.get_many(keys)
        except TooLargeError:
            if len(keys) == step:
                raise
    half = len(keys) // step // 2 * step
    return _get_many(client, keys[:half], step) + _get_many(client, keys[half:], step)


def _check_redis_settings(conf: Any, url: UrlParts, settings: Settings) -> None:
    """Refuses the settings without which results would be shared, or travel in plain text."""
    if conf.get("redis_backend_use_ssl") and not (url.scheme == "quorates" or settings.ca_file):
        raise UsageError("redis_backend_use_ssl has no effect; for TLS, write quorates://host?ca_file=ca.pem")
    if conf.get("redis_db") not in (None, 0, "0") and not (url.path.strip("/") or settings.prefix):
        raise UsageError("redis_db has no effect; write the database in the URL, as in quorate://host/1")


@dataclass
class _Seen:
    """What one wait has read of one task."""

    key: bytes
    cursor: bytes | None
    value: bytes | None = None

    def advance(self, value: bytes | None, state_log: bytes | None) -> list[bytes]:
        """Returns the new states. The last one is the present state."""
        unread, self.cursor = states_after(self.cursor, state_log or b"")
        if value is None:
            return []
        if value != (unread[-1] if unread else self.value):
            unread.append(value)
        self.value = value
        return unread


class Backend(KeyValueStoreBackend):
    """The result backend for `quorate://` and `quorates://`."""

    supports_autoexpire = True
    supports_failure_expires = True
    supports_native_join = True
    supports_result_compression = True
    # Only then does Celery call the callbacks of a group.
    is_async = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        if not url:
            raise UsageError("the result backend needs a URL, such as quorate://host1,host2:7411")
        transport_options = app.conf.result_backend_transport_options
        default_prefix = transport_options.get("global_keyprefix", "")
        parts = UrlParts.of(url)
        if set(parts.login) & set("/?#"):
            # Celery would not find such a password, and show it in `report` and `inspect conf`.
            raise UsageError("in the password of the result backend, write / as %2F, ? as %3F and # as %23")
        self._settings = Settings.of(parts, default_prefix)
        _check_redis_settings(app.conf, parts, self._settings)
        self._client = shared_client(self._settings)
        self._callbacks = Callbacks(self)
        super().__init__(app=app, url=url, **options)
        # Celery's own `always_retry` would also make a web server wait in `result.state`.
        self._retries_writes = self.always_retry or not app.conf.value_set_for("result_backend_always_retry")
        self.task_keyprefix = f"{self._settings.prefix}celery-task-meta-".encode()
        self.group_keyprefix = f"{self._settings.prefix}celery-taskset-meta-".encode()
        self._state_logs = shared_logs(self._settings)
        self._state_log_ttl = self.prepare_expires(
            transport_options.get("state_log_expires", _STATE_LOG_TTL) or 0
        )
        check_backend(app.conf)
        if 0 < (self._expiry("result_chord_expires") or 0) < _CHORD_TTL_MIN:
            warn_of_ignored("result_chord_expires below 7 days", "an unfinished chord is kept for 7 days")

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: dict[str, Any] | None = None) -> Any:
        return super().__reduce__(args, {**(kwargs or {}), "url": self.url, "expires": self.expires})

    def as_uri(self, include_password: bool = False) -> str:
        return str(self.url) if include_password else masked(self.url)

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, InDoubtError) or (isinstance(exc, Error) and is_transient(exc))

    def _retrying(self, what: str, write: Callable[[], Any]) -> Any:
        """Outlasts an outage or a full cluster, in which Celery would fail a task that has run."""
        retries = 0
        while True:
            try:
                return write()
            except Error as error:
                may_retry = self._retries_writes and self.exception_safe_to_retry(error)
                if not may_retry or retries >= self.max_retries:
                    raise
                retries += 1
                log.warning("cannot %s, and will try again: %s", what, error)
                time.sleep(_ERROR_PAUSE)

    def _store_result(self, task_id: str, *arguments: Any, **options: Any) -> Any:
        store = functools.partial(super()._store_result, task_id, *arguments, **options)
        # With `always_retry`, Celery repeats this call.
        return store() if self.always_retry else self._retrying(f"store the state of task {task_id}", store)

    # Settings

    def prepare_compression(self, compression: str | None) -> Any:
        try:
            return super().prepare_compression(compression)
        except exceptions.ImproperlyConfigured:
            warn_once("result_compression names an unknown method, so results are not compressed")
            return None

    def prepare_expires(self, value: Any, type: Any = None) -> Any:
        """As with Redis, the value may be text, such as that of an environment variable."""
        seconds = super().prepare_expires(value, type)
        return float(seconds or 0) if isinstance(seconds, str) else seconds

    def _expiry(self, setting: str) -> float | None:
        """Returns None if it is not set. 0 means no expiry."""
        value = self.app.conf.get(setting)
        if value is None:
            return None
        with suppress(TypeError, ValueError):
            if 0 <= (seconds := float(self.prepare_expires(value))) < math.inf:
                return seconds
        warn_of_ignored(f"this value of {setting}", "give seconds or a timedelta, or 0 for no expiry")
        return None

    # Keys

    def get(self, key: Name) -> bytes | None:
        return self._client.get(key)

    def mget(self, keys: Sequence[Name]) -> list[bytes | None]:
        return _get_many(self._client, keys)

    def set(self, key: Name, value: bytes | str) -> None:
        self._set(key, value, self.expires)

    def _set_with_state(self, key: bytes, value: bytes | str, state: str) -> None:
        if state == states.FAILURE and (ttl := self._expiry("result_failure_expires")) is not None:
            self._set(key, value, ttl)
        elif state == states.RETRY and type(self).set is Backend.set:
            self._set_unless_succeeded(key, value)
        elif state in states.READY_STATES:
            self.set(key, value)
        else:
            self._set_unfinished(key, value)
        if state in states.READY_STATES:
            self._release_log(key)

    def _release_log(self, key: bytes) -> None:
        if self._state_log_ttl:
            self._state_logs.release(key, self._log_ttl())

    def _log_ttl(self) -> float:
        return float(min(self._state_log_ttl, self.expires or math.inf))

    def _set_unfinished(self, key: bytes, value: bytes | str) -> None:
        if not self._set_with_log(key, value):
            self.set(key, value)

    def _set_unless_succeeded(self, key: bytes, value: bytes | str) -> None:
        """Celery stores RETRY after it has sent the next attempt, which may finish first."""
        while True:
            try:
                stored, version = self._client.get_versioned(key)
            except AuthError as error:
                if error.code != "NOPERM":
                    raise
                stored, version = self._client.get(key), None
            if stored and self.decode(stored)["status"] == states.SUCCESS:
                return
            if version is None:
                if self._client.set(key, value, ttl=self.expires or None, if_value=stored):
                    return
            elif self._set_with_log(key, value, version) or self._set(key, value, self.expires, version):
                return

    def _set_with_log(self, key: bytes, value: bytes | str, version: int | None = None) -> bool:
        # A subclass that overrides `set` expects each state there.
        if not self._state_log_ttl or type(self).set is not Backend.set:
            return False
        return self._state_logs.store(key, word(value), self.expires or None, self._log_ttl(), version)

    def _set(self, key: Name, value: bytes | str, ttl: float | None, version: int | None = None) -> bool:
        if_version = OMITTED if version is None else version
        try:
            return self._client.set(key, value, ttl=ttl or None, if_version=if_version)
        except RefusedError as error:
            if error.code != "OOM" or not self._state_logs.make_room():
                raise
            return self._client.set(key, value, ttl=ttl or None, if_version=if_version)

    def delete(self, key: Name) -> None:
        self._client.delete(key)

    def _forget(self, task_id: str) -> None:
        super()._forget(task_id)
        self._state_logs.forget(self.get_key_for_task(task_id))

    # Waiting for results

    def on_task_call(self, producer: Any, task_id: str) -> Any:
        """As with Redis, the sender of a task also gets the states from before its `get()`."""
        self._state_logs.set_cursor(self.get_key_for_task(task_id))
        return super().on_task_call(producer, task_id)

    def wait_for_pending(
        self,
        result: Any,
        timeout: float | None = None,
        interval: float = 0.5,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        callback: Any = None,
        propagate: bool = True,
        **_: Any,
    ) -> Any:
        self._ensure_not_eager()
        for _task_id, meta in self.get_many([result.id], timeout, interval, True, on_message, on_interval):
            result._maybe_set_cache(meta)
            if on_interval and meta["status"] in states.PROPAGATE_STATES:
                # It raises the error of a parent, such as the part that has failed a chord.
                on_interval()
        return result.maybe_throw(propagate=propagate, callback=callback)

    def iter_native(
        self, result: Any, timeout: float | None = None, interval: float = 0.5, **options: Any
    ) -> Iterator[tuple[str, Any]]:
        """Each member keeps its result, which may expire, and calls its callbacks."""
        self._ensure_not_eager()
        pending: dict[str, list[Any]] = {}
        for member in result.results:
            if isinstance(member, ResultSet):
                yield member.id, member.results
            elif member._cache:
                yield member.id, member._cache
            else:
                pending.setdefault(member.id, []).append(member)
        for task_id, meta in self.get_many(pending, timeout, interval, **options):
            for member in pending[task_id]:
                member._maybe_set_cache(dict(meta))
            yield task_id, meta

    def add_pending_result(self, result: Any, weak: bool = False) -> Any:
        if green.library() and not (weak or result.ignored or result._cache):
            self._callbacks.add(result)
        return result

    def remove_pending_result(self, result: Any) -> Any:
        self._callbacks.remove(result)
        return result

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float | None = 0.5,
        no_ack: bool = True,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        max_iterations: int | None = None,
        READY_STATES: frozenset[str] = states.READY_STATES,
    ) -> Iterator[tuple[str, Meta]]:
        """Yields the results as they become ready, and outlasts an outage within `timeout`."""
        until = math.inf if timeout is None else clock() + timeout
        keys = {task_id: self.get_key_for_task(task_id) for task_id in task_ids}
        seen = {task_id: _Seen(key, self._state_logs.cursor_of(key)) for task_id, key in keys.items()}
        pending = dict(seen)

        # Directly inside `try`, a signal could make these loops skip `finally`; see `_io/mutex.py`.
        def results() -> Iterator[tuple[str, Meta]]:
            awaited, version, rounds = "", None, 0
            while pending:
                if awaited not in pending:
                    # If results come in their order, a wait for the first would end at each one.
                    awaited, version = random.SystemRandom().choice(list(pending)), None
                pause = min(interval or 0.5, until - clock(), WAIT_MAX)
                try:
                    new_version, values = self._read(list(pending), awaited, version, pause, until)
                    # Only the version shows that a task has reported the same state again.
                    written = awaited if new_version != version else None
                    changed = {
                        task_id: value
                        for (task_id, task), value in zip(pending.items(), values, strict=True)
                        if value != task.value or task_id == written or task.cursor is None
                    }
                    with_logs = self._read_with_logs(list(changed), until) if on_message else {}
                except UnavailableError as error:
                    if clock() >= until:
                        raise exceptions.TimeoutError(f"The operation timed out: {error}") from error
                    log.warning("cannot read results, and will try again: %s", error)
                    continue
                version = new_version
                for task_id, value in changed.items():
                    meta = None
                    for state in pending[task_id].advance(*with_logs.get(task_id, (value, None))):
                        meta = self.decode_result(state)
                        if on_message:
                            on_message(meta)
                    if meta and meta["status"] in READY_STATES:
                        del pending[task_id]
                        yield task_id, meta
                rounds += 1
                if pending and clock() >= until:
                    raise exceptions.TimeoutError("The operation timed out.")
                if pending and on_interval:
                    on_interval()
                if rounds == max_iterations:
                    return

        try:
            yield from results()
        finally:
            # The next wait, such as one after a timeout, continues here.
            for task in seen.values():
                if on_message and task.cursor is not None:
                    self._state_logs.set_cursor(task.key, task.cursor)

    def _read_with_logs(self, task_ids: list[str], until: float) -> dict[str, list[bytes | None]]:
        """Reads each result together with its log. Returns nothing if the cluster refuses that."""
        if not (self._state_log_ttl and self._state_logs.is_allowed):
            return {}
        keys = map(self.get_key_for_task, task_ids)
        names = [name for key in keys for name in (key, self._state_logs.name_of(key))]
        try:
            values = _get_many(self._reader(until), names, step=2)
        except RefusedError as error:
            self._state_logs.note_refusal(error)
            return {}
        return {task_id: values[2 * at : 2 * at + 2] for at, task_id in enumerate(task_ids)}

    def _reader(self, until: float) -> Client:
        return self._client.with_timeout(min(max(until - clock(), _READ_WITHIN_MIN), self._settings.timeout))

    def _read(
        self, task_ids: list[str], awaited: str, version: int | None, pause: float, until: float
    ) -> tuple[int, list[bytes | None]]:
        """Reads results, as soon as the `awaited` one differs from `version`, or after `pause`.

        A group is complete only when any one of its results is, so one wait is enough.
        """
        keys, place = list(map(self.get_key_for_task, task_ids)), task_ids.index(awaited)
        client = self._reader(until)
        wait = () if version is None or pause <= 0 else ("AFTER", version, "WAIT", millis("interval", pause))
        value, new_version = client.call("GETV", keys.pop(place), *wait)[:2]
        values = _get_many(client, keys)
        values.insert(place, value)
        return new_version, values

    # Chords

    def apply_chord(self, header_result_args: tuple[str, Any], body: Any, **_: Any) -> None:
        """Stores the shape of a header that has groups, because the callback gets nested lists."""
        group_id, results = header_result_args
        self._chord(group_id).begin()
        # Other types are lazy. To look at them would run a generator before its tasks are sent.
        if type(results) in (list, tuple) and any(isinstance(result, GroupResult) for result in results):
            shape = self.encode({"result": self.app.GroupResult(group_id, results).as_tuple()})
            self._client.set(self.get_key_for_group(group_id), shape, ttl=self._chord_ttl())

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._chord(group_id).set_size(chord_size)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        self._chord(chord_id).grow()

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: Any) -> None:
        if not (request.group and request.id):
            return
        outcome = self.encode({"status": state, "result": self.encode_result(result, state)})
        self._retrying(f"count a part of chord {request.group}", lambda: self._count_part(request, outcome))

    def _count_part(self, request: Any, outcome: bytes | str) -> None:
        chord = self._chord(request.group)
        if count := chord.add(str(request.id), request.group_index, outcome):
            shape_key = self.get_key_for_group(request.group)
            with chord.finishing(shape_key, self._longest_result_ttl()) as task_ids:
                if task_ids:
                    outcomes = self.mget([chord.key_of(task_id) for task_id in task_ids])
                    self._call_back(request, count, dict(zip(task_ids, outcomes, strict=True)))

    def _call_back(self, request: Any, count: int, outcomes: dict[str, bytes | None]) -> None:
        callback = maybe_signature(request.chord, app=self.app)
        shape = self.restore_group(request.group, cache=False)
        try:
            if len(outcomes) < count:
                raise exceptions.ChordError(f"The ids of its {count} parts exceed 8 MiB; split the chord")
            values = {task_id: self._value_of(task_id, outcome) for task_id, outcome in outcomes.items()}
            callback.delay(list(values.values()) if shape is None else self._nested(shape, values))
        except exceptions.ChordError as error:
            log.error("chord %s has failed: %r", request.group, error)
            self.chord_error_from_stack(callback, error)
        except Exception as error:
            log.exception("cannot send the callback of chord %s", request.group)
            self.chord_error_from_stack(callback, exceptions.ChordError(f"Callback error: {error!r}"))

    def _value_of(self, task_id: str, outcome: bytes | None) -> Any:
        if outcome is None:
            raise exceptions.ChordError(f"The result of dependency {task_id} has expired")
        meta = self.decode_result(outcome)
        if meta["status"] in states.PROPAGATE_STATES:
            raise exceptions.ChordError(f"Dependency {task_id} raised {meta['result']!r}") from meta["result"]
        return meta["result"]

    def _nested(self, result: Any, values: dict[str, Any]) -> Any:
        if isinstance(result, GroupResult):
            return [self._nested(member, values) for member in result.results]
        if result.id in values:
            return values[result.id]
        with allow_join_result():
            return result.get(timeout=self.app.conf.result_chord_join_timeout)

    def _chord(self, group_id: str) -> Chord:
        return Chord(self._client, self._settings.prefix, group_id, self._chord_ttl())

    def _longest_result_ttl(self) -> float | None:
        """Returns None if results, failures or chords are set to never expire."""
        settings = (self._expiry("result_failure_expires"), self._expiry("result_chord_expires"))
        ttls: list[float] = [self.expires or 0, *(ttl for ttl in settings if ttl is not None)]
        return max(ttls) if all(ttls) else None

    def _chord_ttl(self) -> float | None:
        ttl = self._expiry("result_chord_expires")
        if ttl is None:
            ttl = self.expires
        return max(ttl, _CHORD_TTL_MIN) if ttl else None


def release_state_log(task: Any = None, task_id: str | None = None, **_: object) -> None:
    """A run can end without a final state: with a retry, `Ignore`, `Reject` or `ignore_result`."""
    backend = getattr(task, "backend", None)
    if task_id and isinstance(backend, Backend):
        backend._release_log(backend.get_key_for_task(task_id))
