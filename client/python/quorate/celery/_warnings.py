"""Names the settings that have an effect with Redis, but none here.

A warning never has the value of a setting, which may be a password. It goes to the log, because
`warnings.warn` would stop a program that turns warnings into errors.
"""

import functools
import logging
from collections.abc import Iterable
from typing import Any

from celery.app.defaults import DEFAULTS

_IN_URL = "write it in the URL"
_TIMEOUT = "write ?timeout=SECONDS in the URL"
_REMOVE = "you can remove it"

_REDIS_SETTINGS = {
    "redis_backend_credential_provider": "write the login in the URL",
    "redis_backend_health_check_interval": _REMOVE,
    "redis_backend_use_ssl": "for TLS, write quorates://host?ca_file=ca.pem",
    "redis_client_name": _REMOVE,
    "redis_db": _IN_URL,
    "redis_host": _IN_URL,
    "redis_max_connections": _REMOVE,
    "redis_password": _IN_URL,
    "redis_port": _IN_URL,
    "redis_retry_on_timeout": _TIMEOUT,
    "redis_socket_connect_timeout": _TIMEOUT,
    "redis_socket_keepalive": _REMOVE,
    "redis_socket_timeout": _TIMEOUT,
    "redis_username": _IN_URL,
}
_OPTION_ADVICE = {
    "deadletter_queue": "a task that matches no queue is refused, and another message is dropped",
    "priority_steps": "each priority from 0 to 9 is a step",
    "result_chord_ordered": "a callback always gets the results in the order of the header",
    "retry_policy": _TIMEOUT,
    "socket_connect_timeout": _TIMEOUT,
    "socket_timeout": _TIMEOUT,
    "visibility_timeout": "workers renew their leases, whose length is ?lease=SECONDS in the URL",
}
_BACKEND_OPTIONS = {"global_keyprefix", "state_log_expires"}
_BROKER_OPTIONS = {"body_encoding", "global_keyprefix", "queue_order_strategy"}
# kombu reads these itself, and copies the retry policy of each publication into the options.
_KOMBU_OPTIONS = {
    "callback",
    "connect_retries_timeout",
    "errback",
    "interval_max",
    "interval_start",
    "interval_step",
    "max_retries",
    "on_revive",
    "retry_errors",
}

log = logging.getLogger("quorate")


@functools.cache
def warn_once(text: str) -> None:
    log.warning("%s", text)


def warn_of_ignored(setting: str, advice: str) -> None:
    warn_once(f"{setting} has no effect with Quorate; {advice}")


def check_backend(conf: Any) -> None:
    for name, advice in _REDIS_SETTINGS.items():
        if conf.get(name) not in (None, DEFAULTS.get(name)):
            warn_of_ignored(name, advice)
    options = conf.result_backend_transport_options
    ignored = set(options) - _BACKEND_OPTIONS
    if options.get("result_chord_ordered"):
        ignored.remove("result_chord_ordered")
    _warn_of_options("result_backend_transport_options", ignored)


def check_broker(connection: Any) -> None:
    ignored = set(connection.transport_options) - _BROKER_OPTIONS - _KOMBU_OPTIONS
    _warn_of_options("broker_transport_options", ignored)
    if connection.port:
        warn_of_ignored("broker_port", _IN_URL)
    if connection.virtual_host not in (None, "", "/"):
        warn_of_ignored("broker_vhost", "to keep applications apart, write ?prefix=NAME: in the URL")
    if connection.failover_strategy is not connection.failover_strategies["round-robin"]:
        warn_of_ignored("broker_failover_strategy", "the client chooses among the nodes of the URL")


def _warn_of_options(setting: str, names: Iterable[str]) -> None:
    for name in names:
        warn_of_ignored(f"{name} in {setting}", _OPTION_ADVICE.get(name, _REMOVE))
