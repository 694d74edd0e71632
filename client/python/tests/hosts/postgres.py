"""A PostgreSQL server of the test's own, which listens only on a Unix socket."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import psycopg

from nodes import poll


class Postgres:
    def __init__(self) -> None:
        self._directory = tempfile.mkdtemp()
        os.chmod(self._directory, 0o777)
        self.environment = {"PGHOST": self._directory, "PGUSER": "postgres", "PGDATABASE": "postgres"}
        options = ["--username=postgres", "--auth=trust", "--encoding=UTF8", "--no-locale", "--no-sync"]
        subprocess.run(self._command("initdb", *options), cwd="/", check=True, stdout=subprocess.DEVNULL)
        self._start()

    def query(self, text: str) -> list[tuple[object, ...]]:
        with psycopg.connect(host=self._directory, user="postgres", autocommit=True) as connection:
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else []

    def restart(self) -> None:
        self._stop()
        self._start()

    def close(self) -> None:
        self._stop()
        shutil.rmtree(self._directory)

    def _command(self, name: str, *options: str) -> list[str]:
        """The programs refuse to run as root. They end if the test is killed."""
        user = ["--reuid=nobody", "--regid=nogroup", "--clear-groups"] if os.geteuid() == 0 else []
        program = shutil.which(name) or str(max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}")))
        return ["setpriv", "--pdeathsig=QUIT", *user, program, "-D", f"{self._directory}/data", *options]

    def _start(self) -> None:
        options = ["-c", "listen_addresses=", "-c", "fsync=off", "-k", self._directory]
        command = self._command("postgres", *options)
        self._server = subprocess.Popen(command, cwd="/", stderr=subprocess.DEVNULL)
        poll("PostgreSQL is ready", self._is_ready)

    def _is_ready(self) -> bool:
        try:
            return bool(self.query("SELECT 1"))
        except psycopg.OperationalError:
            return False

    def _stop(self) -> None:
        self._server.send_signal(signal.SIGINT)  # The fast shutdown, which closes all connections.
        self._server.wait()
