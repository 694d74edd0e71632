"""A web service that counts words in jobs. Start it with `uvicorn app:app`."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Annotated

from fastapi import Body, FastAPI, Header, HTTPException, Path, Request
from fastapi.responses import JSONResponse

import quorate
from quorate.opentelemetry import instrument

q = quorate.AsyncClient(strict=True, exact_values=True)
instrument(q)


# The grace ends before Kubernetes would kill the process, so a long job returns without a failure.
@q.worker("reports", json=True, concurrency=8, grace=20)
async def worker(job: quorate.Job) -> dict[str, int]:
    words = job.data["text"].split()
    if not words:
        raise quorate.Reject("the text is empty")
    await job.set_progress({"step": "counting"})
    return {"words": len(words)}


worker.schedule("hourly", every=3600, body={"text": "the hourly report"})


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    # A caller may repeat its request until an hour after the job. A result stays as long.
    await q.configure_topic("reports", rate=(10, 1), dedup=3600)
    async with q, worker.running():
        yield


app = FastAPI(lifespan=lifespan)
ReportId = Annotated[int, Path(gt=0, lt=2**63)]
IdempotencyKey = Annotated[str | None, Header(min_length=1, max_length=255)]


@app.post("/reports")
async def create(
    text: Annotated[str, Body(embed=True)], wait: bool = False, idempotency_key: IdempotencyKey = None
) -> object:
    job = await q.submit("reports", {"text": text}, json=True, name=idempotency_key)
    try:
        return await job.result(timeout=30) if wait else {"id": job.id}
    except quorate.JobError as error:
        return JSONResponse({"reason": summary(error.reason)}, 422)
    except TimeoutError:
        raise HTTPException(504, f"ask /reports/{job.id} later") from None


@app.get("/reports/{id}")
async def show(id: ReportId) -> object:
    job = q.job("reports", id)
    state = await job.state()
    if state == "done":
        # With a history, a job is still done after its result has expired.
        with suppress(quorate.JobGoneError):
            return {"state": state, "progress": await job.progress(), "result": await job.result()}
    info = await job.info()
    return {"state": state, "progress": await job.progress(), "reason": info and summary(info.reason)}


@app.delete("/reports/{id}")
async def cancel(id: ReportId) -> object:
    return {"cancelled": await q.job("reports", id).cancel()}


@app.exception_handler(quorate.TooLargeError)
async def too_large(_: Request, __: Exception) -> JSONResponse:
    return JSONResponse({"detail": "the text is too large"}, 413)


@app.exception_handler(quorate.UnavailableError)
@app.exception_handler(quorate.InDoubtError)
async def outage(_: Request, error: Exception) -> JSONResponse:
    logging.getLogger(__name__).error("%s", error)
    return JSONResponse({"detail": "the cluster does not answer"}, 503)


def summary(reason: str | None) -> str | None:
    """The further lines are a traceback, which is not for the users of the service."""
    return reason and reason.partition("\n")[0]
