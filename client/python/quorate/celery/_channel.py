"""Maps the exchanges and queues of kombu to Quorate.

A queue is a topic. Only a queue of a *live* exchange is a subscription of live messages instead.
These exchanges are those of the type fanout, and that for the replies to control commands.
"""

import logging
import os
from collections.abc import Callable
from typing import Any

from amqp.protocol import queue_declare_ok_t
from kombu.exceptions import OperationalError
from kombu.transport import virtual
from kombu.utils.uuid import uuid

from .._errors import InDoubtError, RefusedError, UnavailableError
from ._bindings import Bindings
from ._broadcasts import LiveQueue, Subscriptions, channel_of, pattern_of
from ._deliveries import Deliveries, Prefetch
from ._envelope import Envelope, delay_of, encode
from ._rejections import present_reason
from ._revocations import expire_waiting_tasks, note_waiting_task, revoked_ids
from ._settings import Settings, shared_client
from ._time_limit import OutageError, TimeLimit
from ._warnings import warn_of_ignored

log = logging.getLogger("quorate")


class Channel(virtual.Channel):
    supports_fanout = True

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        settings: Settings = connection.settings
        self._prefix = settings.prefix
        self._client = shared_client(settings)
        self._bindings = Bindings(settings)
        self._time_limit: Callable[[], TimeLimit] = connection.time_limit
        self._prefetch = Prefetch()
        self._deliveries: Deliveries | None = None
        self._live_queues: dict[str, tuple[LiveQueue, Subscriptions]] = {}
        self._live_consumers: dict[str, LiveQueue] = {}
        self._pid = os.getpid()

    @property
    def qos(self) -> Prefetch:
        return self._prefetch

    def close(self) -> None:
        self._bindings.stop_checks()
        for name in list(self._live_queues):
            self._delete_live_queue(name)
        deliveries, self._deliveries = self._deliveries, None
        if deliveries:
            deliveries.close()
        super().close()

    def _forget_inherited(self) -> None:
        """A forked child begins without the consumers and the messages of its parent."""
        if self._pid != os.getpid():
            self._pid, self._deliveries = os.getpid(), None
            self._prefetch.unanswered.clear()
            self._bindings = Bindings(self.connection.settings)
            self._live_queues.clear()
            self._live_consumers.clear()

    # Publishing

    def basic_publish(self, message: Envelope, exchange: str, routing_key: str, **_: Any) -> None:
        revoked = revoked_ids(exchange or "", message)
        message["body"], encoding = self.encode_body(message["body"], self.body_encoding)
        message["properties"]["body_encoding"] = encoding
        message["properties"]["delivery_info"].update(exchange=exchange, routing_key=routing_key)
        with self._time_limit() as limit:
            queues = self._route(limit, exchange, routing_key or "") if exchange else {routing_key}
        if queues is not None and not queues:
            unbound = f"{exchange!r} has no queue for the key {routing_key!r}"
            if "task" in (message.get("headers") or {}):
                raise OperationalError(f"the task is not sent, because {unbound}; declare its queue")
            log.warning("a message is dropped, because %s", unbound)
        # As on Redis, 0 comes first.
        body, priority = encode(message), self._get_message_priority(message, reverse=True)
        delay = delay_of(message)
        reached: dict[str, int] = {}
        try:
            if queues is None:
                limit.client.call("PUBLISH", channel_of(self._prefix, exchange, routing_key or ""), body)
                expire_waiting_tasks(limit, self._prefix, revoked)
            for queue in queues or ():
                topic = self._prefix + queue
                reached[queue] = limit.client.publish(topic, body, priority=priority, delay=delay or None)
        except (UnavailableError, InDoubtError, RefusedError) as error:
            # kombu publishes again after an UnavailableError, but not after an OperationalError.
            if reached:
                raise OperationalError(
                    f"only the queues {list(reached)} have the message: {error}"
                ) from error
            is_full = isinstance(error, RefusedError) and error.code in ("OOM", "QFULL")
            if is_full or isinstance(error, InDoubtError):
                raise OperationalError(str(error)) from error
            if isinstance(error, UnavailableError):
                raise OutageError(str(error)) from error
            raise
        note_waiting_task(self._client, self._prefix, message, delay, reached)

    def _route(self, limit: TimeLimit, exchange: str, routing_key: str) -> set[str] | None:
        """Returns the queues for a message, or None if the exchange is live."""
        if self._is_live(exchange):
            return None
        kind, bindings, _ = self._bindings.of(limit, exchange)
        if kind == "fanout":
            return None
        rules = self.exchange_types[kind]
        table = [rules.prepare_bind(queue, exchange, key, None) for key, queue in bindings]
        return set(rules.lookup(table, exchange, routing_key, None))

    def _is_live(self, exchange: str) -> bool:
        return exchange.endswith(".pidbox") or self.typeof(exchange).type == "fanout"

    # Queues and bindings

    def prepare_queue_arguments(self, arguments: Any, expires: float | None = None, **_: Any) -> Any:
        """Lets `queue_declare` see `Queue(expires=...)`."""
        return arguments if expires is None else {**arguments, "x-expires": expires * 1000}

    def queue_declare(self, queue: str | None = None, passive: bool = False, **options: Any) -> Any:
        name = queue or f"amq.gen-{uuid()}"
        # Celery gives arguments to its temporary queues, which end with their consumers here.
        if not options.get("auto_delete") and "x-expires" in (options.get("arguments") or {}):
            warn_of_ignored("the queue argument x-expires", "a queue keeps its tasks until it is deleted")
        is_new = not passive and options.get("auto_delete")
        return queue_declare_ok_t(name, 0 if is_new else self._size(name), 0)

    def queue_bind(self, queue: str, exchange: str | None = None, routing_key: str = "", **_: Any) -> None:
        with self._time_limit() as limit:
            self._bind(limit, queue, exchange or "amq.direct", routing_key or "")

    def _bind(self, limit: TimeLimit, queue: str, exchange: str, key: str) -> None:
        self._forget_inherited()
        kind = self.typeof(exchange).type
        if not self._is_live(exchange):
            self._bindings.add(limit, exchange, kind, (key, queue))
            self.state.binding_declare(queue, exchange, key, None)
            return
        if not exchange.endswith(".pidbox"):
            # The publisher of a broadcast task does not declare the exchange.
            self._bindings.add(limit, exchange, kind)
        if queue not in self._live_queues:
            self._live_queues[queue] = LiveQueue(queue), self.connection.subscriptions
        live_queue, subscriptions = self._live_queues[queue]
        subscriptions.add(live_queue, pattern_of(self._prefix, exchange, kind, key))

    def queue_unbind(self, queue: str, exchange: str | None = None, routing_key: str = "", **_: Any) -> None:
        exchange, key = exchange or "amq.direct", routing_key or ""
        if queue in self._live_queues:
            self._delete_live_queue(queue)
        else:
            self._bindings.remove(self._time_limit(), exchange, (key, queue))
            self.state.binding_delete(queue, exchange, key)

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **_: Any) -> None:
        if queue in self._live_queues:
            self._delete_live_queue(queue)
        elif not (if_empty and self._has_messages(queue)):
            for exchange, key, _arguments in list(self.state.queue_bindings(queue)):
                self.queue_unbind(queue, exchange, key)
            self._client.call("QDEL", self._prefix + queue)

    def exchange_delete(self, exchange: str, **_: Any) -> None:
        self._bindings.forget(self._time_limit(), exchange)
        self.state.exchanges.pop(exchange, None)

    def _delete_live_queue(self, name: str) -> None:
        live_queue, subscriptions = self._live_queues.pop(name)
        subscriptions.remove(live_queue)
        # Otherwise kombu may skip the next declaration of this queue.
        if client := self.connection.client:
            client.declared_entities.clear()

    def _info(self, queue: str) -> Any:
        with self._time_limit() as limit:
            return limit.client.call("QINFO", self._prefix + queue)

    def _has_messages(self, queue: str) -> bool:
        """Unlike `_size`, it counts the tasks that wait for their ETA or are running."""
        return bool((info := self._info(queue)) and info["messages"])

    def _size(self, queue: str) -> int:
        info = self._info(queue)
        return sum(group["ready"] for group in info["groups"] if group["group"] == b"default") if info else 0

    def _purge(self, queue: str) -> int:
        return int(self._client.call("PURGE", self._prefix + queue))

    # Consuming

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], object], consumer_tag: str, **_: Any
    ) -> None:
        def deliver(envelope: Envelope) -> None:
            try:
                message = self.Message(envelope, channel=self)
            except (ValueError, TypeError, AttributeError) as error:
                log.warning("a message of %r has an invalid body, and is rejected: %r", queue, error)
                self.basic_reject(envelope["properties"]["delivery_tag"])
            else:
                callback(message)

        if queue in self._live_queues:
            self._live_consumers[consumer_tag] = live_queue = self._live_queues[queue][0]
            live_queue.callback = deliver
        else:
            self._stored().consume(consumer_tag, self._prefix + queue, no_ack, deliver)
        self._bindings.start_checks()

    def basic_cancel(self, consumer_tag: str) -> None:
        if live_queue := self._live_consumers.pop(consumer_tag, None):
            live_queue.callback = None
        elif self._deliveries:
            self._deliveries.cancel(consumer_tag)

    def basic_get(self, queue: str, no_ack: bool = False, **_: Any) -> Any:
        envelope = self._stored().get(self._prefix + queue, no_ack)
        return envelope and self.Message(envelope, channel=self)

    def basic_ack(self, delivery_tag: int, multiple: bool = False) -> None:
        earlier = [tag for tag in list(self._prefetch.unanswered) if tag < delivery_tag] if multiple else []
        if self._deliveries:
            for tag in (*earlier, delivery_tag):
                self._deliveries.ack(tag)

    def basic_reject(self, delivery_tag: int, requeue: bool = False) -> None:
        if self._deliveries:
            self._deliveries.reject(delivery_tag, requeue, present_reason())

    def note_quorate_reason(self, delivery_tag: int, reason: str) -> None:
        if self._deliveries:
            self._deliveries.note_reason(delivery_tag, reason)

    def basic_recover(self, requeue: bool = False) -> None:
        if self._deliveries:
            self._deliveries.return_all()

    def _stored(self) -> Deliveries:
        self._forget_inherited()
        if self._deliveries is None:
            order = self.connection.client.transport_options.get("queue_order_strategy")
            self._deliveries = Deliveries(self.connection.inbox, self._prefetch, order)
        return self._deliveries
