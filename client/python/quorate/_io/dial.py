"""Opens a socket to a node, with TLS if the URL asks for it. These functions block."""

import codecs
import socket
import ssl
from contextlib import closing
from pathlib import Path
from typing import cast

from .._errors import AuthError, Error, UnavailableError, UsageError
from .._protocol.url import Address
from . import green
from .native_tls import NativeTlsSocket

_STEP_TIMEOUT = 2.0


def _context_for(ca_file: str | None) -> ssl.SSLContext:
    """OpenSSL reads UTF-8, also with its mark, but not the UTF-16 that PowerShell writes."""
    data = Path(ca_file).read_bytes() if ca_file else b""
    if not data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return ssl.create_default_context(cafile=ca_file)
    # Only comments can have other letters than ASCII. An empty text would mean the system's CAs.
    text = data.decode("utf-16", "replace").encode("ascii", "replace").decode()
    return ssl.create_default_context(cadata=text + "\n")


class Dialer:
    def __init__(self, is_tls: bool, ca_file: str | None) -> None:
        self._ca_file = ca_file
        self._context = None
        if is_tls or ca_file:
            try:
                self._context = _context_for(ca_file)
            except OSError as error:
                advice = "it must be PEM, in UTF-8 or in UTF-16 with a byte order mark"
                raise UsageError(f"cannot read the CA file {ca_file!r}: {error}; {advice}") from None

    def open(self, address: Address, turn: int) -> socket.socket | Error:
        """Tries each IP address of the host. `turn` selects the first."""
        try:
            found = green.native_sockets().getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            return UnavailableError(f"cannot resolve the name: {error}")
        first = turn % len(found)
        failure: Error = UnavailableError("the name has no address")
        for family, _, _, _, target in found[first:] + found[:first]:
            try:
                with closing(green.native_sockets().socket(family, socket.SOCK_STREAM)) as plain:
                    plain.settimeout(_STEP_TIMEOUT)
                    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    plain.connect(target)
                    return self._secure(plain, address.host)
            except ssl.SSLEOFError, ssl.SSLZeroReturnError:
                failure = UnavailableError("the node closed the connection during the TLS handshake")
            except ssl.SSLCertVerificationError as error:
                advice = "pass the cluster's ca.pem as ca_file, and use a host name from the certificate"
                return AuthError(f"its certificate is refused ({error.verify_message}); {advice}", "NOAUTH")
            except ssl.SSLError as error:
                return AuthError(f"TLS failed ({error.reason}); a node without a secret has no TLS", "NOAUTH")
            except OSError as error:
                failure = UnavailableError(error.strerror or str(error))
        return failure

    def _secure(self, plain: socket.socket, host: str) -> socket.socket:
        """Returns a socket that has taken over the descriptor of `plain`."""
        if self._context is None:
            return type(plain)(fileno=plain.detach())
        if self._ca_file:
            # The secret of the cluster may be rotated while this client runs.
            try:
                self._context = _context_for(self._ca_file)
            except OSError:
                pass  # The file is being replaced. Its last content is still good.
        if green.library():
            return cast(socket.socket, NativeTlsSocket(plain, self._context, host))
        return self._context.wrap_socket(plain, server_hostname=host)
