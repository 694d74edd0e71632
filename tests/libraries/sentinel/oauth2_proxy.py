"""oauth2-proxy as a whole application: visitors log in, and their sessions must last."""

import base64
import contextlib
import hashlib
import http.client
import secrets
import subprocess
from collections.abc import Callable
from pathlib import Path

from nodes import PATIENCE, free_port
from programs import RequestError
from sentinels import MASTER, Settings


def _redis_flags(settings: Settings) -> list[str]:
    scheme = "rediss" if settings.ca_file else "redis"
    flags = [
        "--session-store-type=redis",
        "--redis-use-sentinel",
        f"--redis-sentinel-master-name={MASTER}",
        *(f"--redis-sentinel-connection-urls={scheme}://{address}" for address in settings.sentinels),
    ]
    if settings.ca_file:
        flags += [
            f"--redis-ca-path={settings.ca_file}",
            f"--redis-username={settings.user}",
            f"--redis-password={settings.password}",
            f"--redis-sentinel-password={settings.password}",
        ]
    return flags


def _request(port: int, path: str, cookie: str = "", form: str | None = None) -> http.client.HTTPResponse:
    headers = {"Cookie": cookie, "Content-Type": "application/x-www-form-urlencoded"}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request("POST" if form else "GET", path, form, headers)
        response = connection.getresponse()
        response.read()
        return response


class Logins:
    def __init__(self, settings: Settings, log: Path) -> None:
        self._log = log
        self._password = secrets.token_hex(8)
        self._instances: dict[int, subprocess.Popen[bytes]] = {}
        self._cookies: list[str] = []
        users = log.with_name("htpasswd")
        users.write_bytes(b"ada:{SHA}" + base64.b64encode(hashlib.sha1(self._password.encode()).digest()))
        self._command = [
            "oauth2-proxy",
            *_redis_flags(settings),
            f"--htpasswd-file={users}",
            f"--cookie-secret={secrets.token_hex(16)}",
            "--cookie-secure=false",
            "--upstream=static://200",
            "--request-logging=false",
            "--auth-logging=false",
            # A provider must be configured, but a login with htpasswd never calls it.
            "--provider=keycloak",
            "--client-id=unused",
            "--client-secret=unused",
        ]

    def start_instance(self) -> Callable[[], bool]:
        """Returns a round of the new instance."""
        port = free_port()
        flags = [f"--http-address=127.0.0.1:{port}"]
        flags += [f"--{kind}-url=http://127.0.0.1:{port}/unused" for kind in ("login", "redeem", "validate")]
        with self._log.open("ab") as log:
            self._instances[port] = subprocess.Popen(self._command + flags, stdout=log, stderr=log)
        return lambda: self._log_in(port)

    def stop_newest_instance(self) -> None:
        _, process = self._instances.popitem()
        process.kill()
        process.wait()

    def _log_in(self, port: int) -> bool:
        assert self._instances[port].poll() is None, "oauth2-proxy has ended"
        try:
            response = _request(port, "/oauth2/sign_in", form=f"username=ada&password={self._password}")
        except ConnectionRefusedError:
            return False
        if response.status != http.client.FOUND:
            raise RequestError
        self._cookies.append(response.headers["Set-Cookie"].split(";")[0])
        return True

    def check_at_end(self) -> None:
        first, second = self._instances
        for cookie in self._cookies:
            assert _request(first, "/", cookie).status == http.client.OK, "a session was lost"
        # The cookie alone must not be enough, or the loop above would show nothing.
        cookie = self._cookies[0]
        _request(second, "/oauth2/sign_out", cookie)
        assert _request(first, "/", cookie).status == http.client.FORBIDDEN, "a session outlasted its logout"

    def close(self) -> None:
        for process in self._instances.values():
            process.kill()
            process.wait()
