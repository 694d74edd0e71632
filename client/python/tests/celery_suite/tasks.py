"""The application of the tests. A worker takes its URL from the environment."""

import fcntl
import json
import os
import signal

from celery import Celery, group
from celery.exceptions import Reject
from kombu import Exchange, Queue
from kombu.common import Broadcast

from quorate.celery._settings import Settings, UrlParts, shared_client


def create_app(url, **settings):
    app = Celery("tests", broker=url, backend=url, set_as_current=False)
    app.conf.update(
        task_queues=[
            Queue("celery"),
            Queue("other", routing_key="other"),
            Queue("feeds", Exchange("news", type="topic"), routing_key="feed.#"),
            Broadcast("everyone"),
        ],
        broker_connection_retry_on_startup=True,
        worker_lost_wait=1,
        **settings,
    )
    options = Settings.of(UrlParts.of(url))
    app.client = shared_client(options)
    app.prefix = options.prefix
    _add_plain_tasks(app)
    _add_observed_tasks(app)
    return app


def _add_plain_tasks(app):
    @app.task(name="add", shared=False)
    def add(x, y):
        return x + y

    @app.task(name="echo", shared=False)
    def echo(value):
        return value

    @app.task(name="repeat", shared=False)
    def repeat(text, times):
        return text * times

    @app.task(name="report", bind=True, shared=False)
    def report(self, count):
        for number in range(count):
            self.update_state(state="PROGRESS", meta=number)
        return count

    @app.task(name="fail", shared=False)
    def fail():
        raise ValueError("on purpose")

    @app.task(name="retry_once", bind=True, shared=False)
    def retry_once(self, countdown):
        if not self.request.retries:
            raise self.retry(countdown=countdown)
        return self.request.retries

    @app.task(name="reject", acks_late=True, shared=False)
    def reject():
        raise Reject("on purpose", requeue=False)

    @app.task(name="unacknowledged", acks_late=True, acks_on_failure_or_timeout=False, shared=False)
    def unacknowledged():
        raise ValueError("wrong")

    @app.task(name="crash", acks_late=True, reject_on_worker_lost=True, shared=False)
    def crash():
        os.kill(os.getpid(), signal.SIGKILL)

    @app.task(name="grow", bind=True, shared=False)
    def grow(self, value):
        self.add_to_chord(echo.s(value + 1))
        return value

    @app.task(name="split", bind=True, shared=False)
    def split(self, values):
        return self.replace(group(echo.s(value) for value in values))


def _add_observed_tasks(app):
    @app.task(name="note", shared=False)
    def note(value, name):
        """Appends a line to the key `runs:NAME`."""
        app.client.call("APPEND", f"{app.prefix}runs:{name}", json.dumps(value) + "\n")
        return value

    @app.task(name="take_turn", shared=False)
    def take_turn(number):
        with app.client.lock(f"{app.prefix}lock", wait=60):
            turn = int(app.client.get(f"{app.prefix}turn") or 0) + 1
            app.client.set(f"{app.prefix}turn", turn)
        note(number, "turns")
        return turn

    @app.task(name="block", shared=False)
    def block(path):
        """Waits for a file lock. No other greenlet runs meanwhile."""
        note(0, "block")
        with open(path) as file:
            fcntl.flock(file, fcntl.LOCK_EX)

    @app.task(name="kill_worker", shared=False)
    def kill_worker():
        """`Worker` has given it a process group of its own."""
        os.killpg(0, signal.SIGKILL)

    @app.task(name="session", shared=False)
    def session():
        """Returns the id of the client session of its process."""
        app.client.set(f"{app.prefix}written", 1)
        return app.client._inner._core.transport._channels[0]._sessions[0].id

    @app.task(name="hold", bind=True, shared=False)
    def hold(self, name):
        """Notes its process, and runs until the key `gate:NAME` exists."""
        note([os.getpid(), self.request.hostname], name)
        self.update_state(state="HOLDING")
        next(state for state in app.client.follow(f"{app.prefix}gate:{name}") if state.value)
        return name


if url := os.environ.get("CELERY_TEST_URL"):
    app = create_app(url, **json.loads(os.environ["CELERY_TEST_SETTINGS"]))
