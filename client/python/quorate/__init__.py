"""The client of Quorate: replicated locks, queues and keys.

    import quorate

    with quorate.connect("quorate://node1,node2,node3") as q:
        with q.lock("invoices", wait=10) as lock:
            q.set("invoice:7", "paid", fence=lock)

`AsyncClient` has the same calls for asyncio. Times are seconds or a `timedelta`. Values are written
as text, bytes or numbers, and are read as bytes. The package logs to the logger `quorate`.
"""

from ._app.app import App, AsyncApp
from ._app.health import Health
from ._app.workers import AsyncTaskWorker, AsyncWorker
from ._arguments import Duration, Fence, Name, Value
from ._async_client import AsyncClient
from ._blocking import Client, JobHandle, Lock, TaskClient, TaskHandle, TaskWorker, Worker, connect
from ._errors import (
    AuthError,
    ClosedError,
    ConflictError,
    DeadlockError,
    Error,
    FencedError,
    InDoubtError,
    JobError,
    JobFailedError,
    JobGoneError,
    LockLostError,
    LockTimeoutError,
    RefusedError,
    StepFailedError,
    TooLargeError,
    UnavailableError,
    UsageError,
    WaitTimeoutError,
)
from ._hooks import Hook, Publication
from ._jobs import DeadLetter
from ._jobs.handle import AsyncJobHandle
from ._jobs.history import JobEntry, JobEvent, JobParent
from ._jobs.info import JobGroupInfo, JobInfo
from ._locks import AsyncLock
from ._messages import Message, Published
from ._observers import Member, Versioned, VersionedHash
from ._prefixes import PrefixView
from ._rate_limits import RateLimitResult
from ._schedules import Schedule
from ._tasks.client import AsyncTaskClient
from ._tasks.handle import AsyncTaskHandle
from ._tasks.job import AsyncTaskJob, TaskChild, TaskJob
from ._tasks.task import Task
from ._tenants import TenantInfo
from ._transaction import Transaction
from ._version import __version__
from ._worker.job import Child, Job, Postpone, Reject, Retry, Suspended

__all__ = [
    "App",
    "AsyncApp",
    "AsyncClient",
    "AsyncJobHandle",
    "AsyncLock",
    "AsyncTaskClient",
    "AsyncTaskHandle",
    "AsyncTaskJob",
    "AsyncTaskWorker",
    "AsyncWorker",
    "AuthError",
    "Child",
    "Client",
    "ClosedError",
    "ConflictError",
    "DeadLetter",
    "DeadlockError",
    "Duration",
    "Error",
    "Fence",
    "FencedError",
    "Health",
    "Hook",
    "InDoubtError",
    "Job",
    "JobEntry",
    "JobError",
    "JobEvent",
    "JobFailedError",
    "JobGoneError",
    "JobGroupInfo",
    "JobHandle",
    "JobInfo",
    "JobParent",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "Member",
    "Message",
    "Name",
    "Postpone",
    "PrefixView",
    "Publication",
    "Published",
    "RateLimitResult",
    "RefusedError",
    "Reject",
    "Retry",
    "Schedule",
    "StepFailedError",
    "Suspended",
    "Task",
    "TaskChild",
    "TaskClient",
    "TaskHandle",
    "TaskJob",
    "TaskWorker",
    "TenantInfo",
    "TooLargeError",
    "Transaction",
    "UnavailableError",
    "UsageError",
    "Value",
    "Versioned",
    "VersionedHash",
    "WaitTimeoutError",
    "Worker",
    "__version__",
    "connect",
]

# Tracebacks and pickles show the public names, so the private modules can change.
for _error in (
    Error,
    *Error.__subclasses__(),
    *RefusedError.__subclasses__(),
    *JobError.__subclasses__(),
    Postpone,
    Retry,
    Reject,
    Suspended,
):
    _error.__module__ = __name__
