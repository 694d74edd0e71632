"""Quorate as the broker and the result backend of Celery.

    from celery import Celery

    app = Celery(broker="quorate://node1,node2,node3", backend="quorate://node1,node2,node3")

The URL may end with the options `prefix`, `ca_file`, `lease` and `timeout`, as in
`quorates://shop:PASSWORD@node1,node2,node3?prefix=shop:&ca_file=ca.pem`.

Celery finds both through the entry points of the installed package. `import quorate.celery` also
registers them, for a copy of the package that has no metadata.
"""

try:
    from celery import signals
    from celery.app.backends import BACKEND_ALIASES
    from kombu.transport import TRANSPORT_ALIASES
except ModuleNotFoundError as error:
    raise ModuleNotFoundError("quorate.celery needs Celery: pip install celery", name=error.name) from error

from ._backend import Backend, release_state_log
from ._rejections import watch_failures
from ._settings import close_shared_clients
from ._transport import Transport

__all__ = ["Backend", "Transport"]

for _scheme in ("quorate", "quorates"):
    TRANSPORT_ALIASES[_scheme] = f"{__name__}:Transport"
    BACKEND_ALIASES[_scheme] = f"{__name__}:Backend"


def _close_at_exit(**_: object) -> None:
    """A process of the prefork pool ends without `atexit`, and would leave its sessions open.

    The receiver is added so late because those of the application may still send tasks.
    """
    signals.worker_process_shutdown.connect(close_shared_clients)


signals.worker_process_init.connect(_close_at_exit)
signals.task_received.connect(watch_failures)
signals.task_postrun.connect(release_state_log)
