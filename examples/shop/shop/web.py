"""The routes of the shop. Start them with `uvicorn shop.web:api`."""

import logging
from typing import Annotated

from fastapi import Body, FastAPI, Header, HTTPException, Path, Request
from fastapi.responses import JSONResponse

import quorate

from . import orders, tasks, telemetry
from .tasks import Customer, Newsletter, Order

api = FastAPI()
q = telemetry.new_client()
newsletters = q.task(tasks.newsletters)

Id = Annotated[int, Path(gt=0, lt=2**63)]
IdempotencyKey = Annotated[str | None, Header(min_length=1, max_length=255)]


@api.put("/orders/{number}")
def place(number: Id, items: Annotated[list[str], Body(embed=True, max_length=100)]) -> object:
    return {"job": orders.place(q, Order(number, items)).id}


@api.post("/orders/{number}/approval")
def decide(number: Id, approved: Annotated[bool, Body(embed=True)]) -> object:
    if not orders.decide(q, number, approved):
        raise HTTPException(409, "this order is unknown, has ended, or was decided before")
    return {"approved": approved}


@api.get("/orders/{number}")
def show_order(number: Id) -> object:
    order = orders.find(q, number)
    if order is None:
        raise HTTPException(404, "this order is unknown, or is older than the history")
    return {"state": order.state(), "events": [describe(event) for event in order.history()]}


@api.put("/customers/{id}")
def change_customer(id: Id, email: Annotated[str, Body(embed=True, max_length=254)]) -> object:
    # The key keeps the changes of one customer in order.
    return {"job": q.task(tasks.customer_changes).submit(Customer(id, email), key=str(id)).id}


@api.post("/newsletters")
def send(newsletter: Newsletter, wait: bool = False, idempotency_key: IdempotencyKey = None) -> object:
    job = newsletters.submit(newsletter, name=idempotency_key)
    try:
        return {"letters": job.result(timeout=30)} if wait else {"id": job.id}
    except quorate.JobError as error:
        return JSONResponse({"reason": summary(error.reason)}, 422)
    except TimeoutError:
        raise HTTPException(504, f"ask /newsletters/{job.id} later") from None


@api.get("/newsletters/{id}")
def show_newsletter(id: Id) -> object:
    job = newsletters.job(id)
    state = job.state()
    if state == "done":
        return {"state": state, "progress": job.progress(), "result": job.result()}
    info = job.info()
    return {"state": state, "progress": job.progress(), "reason": info and summary(info.reason)}


@api.delete("/newsletters/{id}")
def cancel(id: Id) -> object:
    return {"cancelled": newsletters.job(id).cancel()}


@api.exception_handler(quorate.TooLargeError)
def too_large(_: Request, __: Exception) -> JSONResponse:
    return JSONResponse({"detail": "the request is too large"}, 413)


@api.exception_handler(quorate.UnavailableError)
@api.exception_handler(quorate.InDoubtError)
def outage(_: Request, error: Exception) -> JSONResponse:
    logging.getLogger(__name__).error("%s", error)
    return JSONResponse({"detail": "the cluster does not answer"}, 503)


def describe(event: quorate.JobEvent) -> object:
    steps = [entry.name.decode() for entry in event.entries if entry.kind == "step"]
    return {"outcome": event.outcome, "at": event.ended_at, "steps": steps}


def summary(reason: str | None) -> str | None:
    """The further lines are a traceback, which is not for the users of the service."""
    return reason and reason.partition("\n")[0]
