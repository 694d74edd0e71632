"""The URL of a cluster: `quorates://user:password@host1,host2:7411/3?prefer=first`.

Invariant: no error quotes a part of a URL. In a malformed one, any part may be the password.
"""

import ipaddress
import re
from dataclasses import dataclass, field
from typing import Literal, NamedTuple
from urllib.parse import unquote_to_bytes

from .._errors import UsageError

# Whether each scheme means TLS, and its default port.
_SCHEMES = {
    "quorate": (False, 7411),
    "quorates": (True, 7411),
    "redis": (False, 6379),
    "rediss": (True, 6379),
}
DATABASES = range(16)
_PATHS = {"": 0, "/": 0} | {f"/{number}": number for number in DATABASES}


Preference = Literal["automatic", "leader", "first"]
"""The option `prefer`. Without it, a client prefers the leader if the cluster has one shard."""
_PREFERENCES: dict[str, Preference] = {"prefer=leader": "leader", "prefer=first": "first"}


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True)
class Url:
    addresses: tuple[Address, ...]
    is_tls: bool
    login: tuple[bytes, bytes] | None = field(repr=False)
    database: int = 0
    prefer: Preference = "automatic"
    allows_plain_login: bool = False

    def check_login_without_tls(self) -> None:
        if self.login and not self.allows_plain_login and not all(map(_is_local, self.addresses)):
            raise UsageError(
                "the password would go to another machine in plain text; use quorates:// for TLS, "
                "or add ?tls=off to the URL if the network is safe"
            )


def _is_local(address: Address) -> bool:
    """Resolves no name, because its answer may change before the connection."""
    try:
        ip = ipaddress.ip_address(address.host)
    except ValueError:
        return address.host.lower() == "localhost"
    return ip.is_loopback or ip.is_unspecified


def parse_url(text: str, source: str = "the URL") -> Url:
    """Parses a URL. `source` says in an error where it comes from."""
    try:
        return _parse(text.lstrip("\ufeff").strip())
    except UsageError as fault:
        advice = "write quorates://user:password@host1,host2:7411"
        raise UsageError(f"{source} is invalid: {fault}; {advice}") from None


def _parse(text: str) -> Url:
    scheme, separator, rest = text.partition("://")
    if not separator or scheme.lower() not in _SCHEMES:
        raise UsageError("it must begin with quorate://, or quorates:// for TLS")
    is_tls, port = _SCHEMES[scheme.lower()]
    # The last `@` ends the login, so that a password may contain `@` and `/` unescaped.
    login, has_login, rest = rest.rpartition("@")
    hosts = re.split("[/?#]", rest)[0]
    path, has_options, query = rest[len(hosts) :].partition("?")
    options = query.split("&") if has_options else []
    unknown = set(options) - {*_PREFERENCES, "tls=off"}
    preferences = [_PREFERENCES[option] for option in options if option in _PREFERENCES]
    if any(option.partition("=")[0] == "prefer" for option in unknown):
        raise UsageError("its option prefer must be leader or first")
    database = _PATHS.get(path)
    if unknown or database is None:
        raise UsageError(
            "it may have no options but ?prefer and ?tls=off, and no path but a database from /0 to /15"
        )
    if is_tls and "tls=off" in options:
        raise UsageError("its scheme asks for TLS, but it has the option tls=off")
    addresses = (_address(host.strip(), port, number) for number, host in enumerate(hosts.split(","), 1))
    return Url(
        tuple(addresses),
        is_tls,
        _login(login) if has_login else None,
        database,
        prefer=preferences[-1] if preferences else "automatic",
        allows_plain_login="tls=off" in options,
    )


def _login(text: str) -> tuple[bytes, bytes]:
    user, _, password = text.encode(errors="surrogateescape").partition(b":")
    if not password:
        raise UsageError("it has a login without a password")
    return unquote_to_bytes(user or b"default"), unquote_to_bytes(password)


def _address(text: str, default_port: int, number: int) -> Address:
    subject = f"its address number {number}"
    if text.startswith("["):
        host, bracket, port = text[1:].partition("]")
        is_valid = bool(bracket) and _is_ipv6(host)
    else:
        host = text.partition(":")[0]
        port = text[len(host) :]
        is_valid = re.fullmatch("[A-Za-z0-9._-]+", host) is not None
    if port.count(":") > 1:
        raise UsageError(f"{subject} has several colons (an IPv6 address needs brackets: [::1]:7411)")
    if not is_valid:
        raise UsageError(f"{subject} has no host name or IP address")
    if port and not (re.fullmatch(":[0-9]{1,5}", port) and 0 < int(port[1:]) < 65536):
        raise UsageError(f"{subject} has a port that is not a number from 1 to 65535")
    return Address(host, int(port[1:]) if port else default_port)


def _is_ipv6(host: str) -> bool:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return True
