"""A web service that counts words in jobs. Start it with `uvicorn app:app`."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from typing import Annotated

from fastapi import FastAPI, Header, HTTPException, Path, Request
from fastapi.responses import JSONResponse

import quorate
from quorate.opentelemetry import instrument


@dataclass
class Order:
    text: str


@dataclass
class Report:
    words: int


q = quorate.AsyncClient()
instrument(q)
# A caller may repeat its request, and read its result, until a day after the job has ended.
reports = q.task(quorate.Task("reports", Order, Report, keep=timedelta(days=1)))


@reports.worker(concurrency=8)
async def worker(job: quorate.AsyncTaskJob[Order]) -> Report:
    words = job.data.text.split()
    if not words:
        raise quorate.Reject("the text is empty")
    await job.set_progress({"step": "counting"})
    return Report(len(words))


worker.schedule("hourly", Order("the hourly report"), every=3600)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    await q.configure_topic("reports", rate=(10, 1))
    async with q, worker.running():
        yield


app = FastAPI(lifespan=lifespan)
ReportId = Annotated[int, Path(gt=0, lt=2**63)]
IdempotencyKey = Annotated[str | None, Header(min_length=1, max_length=255)]


@app.post("/reports")
async def create(order: Order, wait: bool = False, idempotency_key: IdempotencyKey = None) -> object:
    job = await reports.submit(order, name=idempotency_key)
    try:
        return await job.result(timeout=30) if wait else {"id": job.id}
    except quorate.JobError as error:
        return JSONResponse({"reason": summary(error.reason)}, 422)
    except TimeoutError:
        raise HTTPException(504, f"ask /reports/{job.id} later") from None


@app.get("/reports/{id}")
async def show(id: ReportId) -> object:
    job = reports.job(id)
    state = await job.state()
    if state == "done":
        return {"state": state, "progress": await job.progress(), "result": await job.result()}
    info = await job.info()
    return {"state": state, "progress": await job.progress(), "reason": info and summary(info.reason)}


@app.delete("/reports/{id}")
async def cancel(id: ReportId) -> object:
    return {"cancelled": await reports.job(id).cancel()}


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
