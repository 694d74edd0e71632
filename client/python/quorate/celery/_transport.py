"""The transport of kombu, which is one connection of Celery to its broker.

The client changes its node by itself, and consumers wait until an outage is over. So Celery does
not restart its consumer, and running tasks keep their messages.
"""

import math
import time
from typing import Any
from urllib.parse import quote, unquote

from kombu.transport import virtual

from .._errors import UnavailableError, UsageError
from .._protocol.ports import clock
from .._protocol.url import parse_url
from .._version import __version__
from ._broadcasts import Subscriptions
from ._channel import Channel
from ._inbox import Inbox
from ._settings import Settings, UrlParts, masked
from ._time_limit import OutageError, TimeLimit, is_in_worker_task
from ._warnings import check_broker

_CONNECT_PAUSE = 0.25
# For kombu, a time of 0 means no limit.
_NO_REPETITION = 1e-6


def _take_url(connection: Any) -> UrlParts:
    """Returns the URL of a kombu connection, and leaves it there without its login.

    `celery inspect stats` shows the field `hostname`, and hides only the field `password`.
    """
    text = ";".join(connection.alt) or connection.hostname or ""
    if "://" not in text:
        raise UsageError("the broker needs a URL, such as quorate://host1,host2:7411")
    url = UrlParts.of(text)
    # The client gets all nodes of a list, and fails over without a new connection of kombu.
    connection.alt, connection.cycle = [], None
    if url.login:
        user, _, password = url.login.partition(":")
        connection.userid, connection.password = unquote(user), unquote(password)
    connection.hostname = str(url._replace(login=""))
    if not (connection.userid or connection.password):
        return url
    return url._replace(
        login=":".join(quote(part or "", "") for part in (connection.userid, connection.password))
    )


def _broker_settings(url: UrlParts, connection: Any) -> Settings:
    """Queues belong to no database, so their bindings are always in database 0."""
    default_prefix = connection.transport_options.get("global_keyprefix", "")
    settings = Settings.of(url, default_prefix)
    database = parse_url(settings.url).database
    if not settings.prefix and (database or connection.virtual_host not in (None, "", "/", "0", 0)):
        cause = f"/{database} in the broker's URL" if database else "broker_vhost"
        raise UsageError(
            f"{cause} does not keep applications apart, because all databases share the queues; "
            "write ?prefix=NAME: in the URL, or remove it to go on with the queues that have no prefix"
        )
    return Settings.of(url._replace(path=""), default_prefix) if database else settings


class Transport(virtual.Transport):
    """The transport for `quorate://` and `quorates://`."""

    Channel = Channel
    can_parse_url = True
    driver_name = "quorate"
    # Celery selects features by this name: events through a fanout exchange, and the exchange of
    # revoked tasks between workers. It sends no command of Redis itself.
    driver_type = "redis"
    implements = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset({"direct", "topic", "fanout"})
    )
    recoverable_connection_errors = (*virtual.Transport.connection_errors, UnavailableError)
    connection_errors = (*recoverable_connection_errors, OutageError)

    def __init__(self, client: Any, **options: Any) -> None:
        super().__init__(client, **options)
        self._url = _take_url(client)
        self.settings = _broker_settings(self._url, client)
        if client.ssl and not (self._url.scheme == "quorates" or self.settings.ca_file):
            raise UsageError("broker_use_ssl has no effect; for TLS, write quorates://host?ca_file=ca.pem")
        check_broker(client)
        self._receiving: tuple[Inbox, Subscriptions] | None = None
        self._hub: Any = None
        self._connecting_took = 0.0
        # `establish_connection` repeats its attempts itself, within the time limit.
        client.transport_options = {"connect_retries_timeout": _NO_REPETITION, **client.transport_options}

    def time_limit(self) -> TimeLimit:
        """kombu connects during the first call, so the first limit includes that time."""
        spent, self._connecting_took = self._connecting_took, 0.0
        return TimeLimit(self.settings, spent)

    @property
    def inbox(self) -> Inbox:
        return self._receivers()[0]

    @property
    def subscriptions(self) -> Subscriptions:
        return self._receivers()[1]

    def _receivers(self) -> tuple[Inbox, Subscriptions]:
        """A connection that only publishes needs none."""
        self._forget_inherited()
        if self._receiving is None:
            inbox = Inbox(self.settings)
            self._receiving = inbox, Subscriptions(inbox)
        return self._receiving

    def _forget_inherited(self) -> None:
        """A forked child leaves the consumers, and the poller that it shares, to its parent.

        The connection stays usable, because the pools of Celery keep its channels.
        """
        if self._receiving and self._receiving[0].is_inherited:
            self._receiving[0].close()
            self._receiving = self._hub = None

    def driver_version(self) -> str:
        return __version__

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        return str(self._url) if include_password else masked(str(self._url), mask)

    def establish_connection(self) -> Any:
        began, limit = clock(), TimeLimit(self.settings)
        patience = min(self.client.connect_timeout or self.settings.timeout, self.settings.timeout)
        if is_in_worker_task():
            patience = math.inf
        elif self.client.transport_options.get("max_retries") == 0:
            patience = 0
        while True:
            try:
                limit.client.connect()
                break
            except UnavailableError:
                if clock() + _CONNECT_PAUSE >= began + patience:
                    raise
                time.sleep(_CONNECT_PAUSE)
        self._connecting_took = clock() - began
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        self._forget_inherited()
        if self._hub:
            self._hub.on_tick.discard(self.inbox.refill)
            self._hub.remove(self.inbox.fileno())
        super().close_connection(connection)
        if self._receiving:
            self.inbox.close()
        self._receiving = self._hub = None

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        self.inbox.drain(timeout)

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        self._hub, self.inbox.is_in_event_loop = loop, True
        loop.add_reader(self.inbox.fileno(), self.inbox.dispatch)
        loop.on_tick.add(self.inbox.refill)
