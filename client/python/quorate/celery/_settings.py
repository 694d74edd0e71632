"""Reads the URL of a broker or a result backend: that of the client, followed by options.

Invariant: no error quotes a part of a URL. In a malformed one, any part may be the password.
"""

import math
import re
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote, unquote

from .._blocking import Client
from .._errors import UsageError

_OPTIONS = ("prefix", "ca_file", "lease", "timeout", "prefer", "tls")
_SECONDS_MIN, _SECONDS_MAX = 0.5, 86_400


class UrlParts(NamedTuple):
    """All parts are still percent-encoded."""

    scheme: str
    login: str
    nodes: str
    path: str
    options: str

    @classmethod
    def of(cls, url: str) -> UrlParts:
        """A list such as `quorate://a;quorate://b` becomes one URL, with TLS if any has it."""
        first, *others = re.split(r";\s*(?=quorates?://)", url.strip().rstrip(";"), maxsplit=1)
        scheme, _, rest = first.partition("://")
        login, _, rest = rest.rpartition("@")
        rest, _, options = rest.partition("?")
        nodes, slash, database = rest.partition("/")
        if not others:
            return cls(scheme, login, nodes, slash + database, options)
        later = cls.of(others[0])
        if (database := database.rstrip("/")) and later.path not in ("", "/", f"/{database}"):
            raise UsageError("the URLs of the list name different databases; write quorate://host1,host2/1")
        nodes, path = f"{nodes},{later.nodes}", f"/{database}" if database else later.path
        return cls(max(scheme, later.scheme), login or later.login, nodes, path, options or later.options)

    def __str__(self) -> str:
        login, options = self.login and f"{self.login}@", self.options and f"?{self.options}"
        return f"{self.scheme}://{login}{self.nodes}{self.path}{options}"


def masked(url: str, mask: str = "**") -> str:
    """Celery's own function for this fails on a list of nodes with ports."""
    parts = UrlParts.of(url)
    user, has_password, _ = parts.login.partition(":")
    return str(parts._replace(login=f"{user}:{mask}" if has_password else parts.login and mask))


@dataclass(frozen=True)
class Settings:
    url: str = field(repr=False)
    prefix: str
    """It begins the names of all topics, keys, locks and channels."""
    ca_file: str | None
    lease: float
    timeout: float

    @classmethod
    def of(cls, parts: UrlParts, default_prefix: str = "") -> Settings:
        options = {}
        for option in filter(None, parts.options.split("&")):
            name, has_value, value = option.partition("=")
            if name not in _OPTIONS or not has_value:
                raise UsageError(
                    f"the URL has an unknown option; write ?name=value&... with {', '.join(_OPTIONS)}"
                )
            options[name] = unquote(value)
        # The client checks the values of its own options.
        client_options = "&".join(
            f"{name}={quote(options[name])}" for name in ("prefer", "tls") if name in options
        )
        return cls(
            url=str(parts._replace(options=client_options)),
            prefix=options.get("prefix", default_prefix),
            ca_file=options.get("ca_file"),
            lease=_seconds("lease", options.get("lease", "30")),
            timeout=_seconds("timeout", options.get("timeout", "30")),
        )

    def new_client(self) -> Client:
        # A part of a chord must count even if its APPEND fails, or the chord would never end.
        return Client(self.url, ca_file=self.ca_file, timeout=self.timeout, strict=False)


_shared: dict[Settings, Client] = {}


def shared_client(settings: Settings) -> Client:
    """Celery makes a connection or a backend for each thread, but they need only one session."""
    return _shared.get(settings) or _shared.setdefault(settings, settings.new_client())


def close_shared_clients(**_: object) -> None:
    for client in list(_shared.values()):
        client.close()


def _seconds(name: str, text: str) -> float:
    try:
        value = float(text)
    except ValueError:
        value = math.nan
    if not _SECONDS_MIN <= value <= _SECONDS_MAX:
        raise UsageError(f"the URL's option {name} must be from {_SECONDS_MIN} to {_SECONDS_MAX} seconds")
    return value
