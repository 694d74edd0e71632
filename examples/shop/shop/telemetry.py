"""The log, traces, and error reports. Sentry gets each error of the log, if SENTRY_DSN is set."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

import quorate
from quorate.opentelemetry import instrument


class SentryTags(quorate.Hook):
    @contextmanager
    def around_handle(self, job: quorate.Job) -> Iterator[None]:
        with sentry_sdk.isolation_scope() as scope:
            scope.set_tags({"task": job.topic.decode(), "job": job.first_id})
            # Errors of the library, such as a time limit, look the same in each task.
            scope.fingerprint = ["{{ default }}", job.topic.decode()]
            yield


def new_client() -> quorate.Client:
    """It connects to QUORATE_URL at its first call, so a process can start during an outage."""
    logging.basicConfig(level=logging.INFO)
    sentry_sdk.init(integrations=[LoggingIntegration(event_level=logging.ERROR)])
    q = quorate.Client()
    q.add_hook(SentryTags())
    instrument(q)
    return q
