"""The routes of the order pipeline. Start them with `uvicorn web:app`."""

from typing import Annotated

from fastapi import Body, FastAPI, HTTPException

import pipeline
import quorate

app = FastAPI()


@app.put("/orders/{number}")
def place(number: int, items: Annotated[list[str], Body(embed=True, max_length=100)]) -> object:
    return {"job": pipeline.place(number, items).id}


@app.post("/orders/{number}/approval")
def decide(number: int, approved: Annotated[bool, Body(embed=True)]) -> object:
    if not pipeline.decide(number, approved):
        raise HTTPException(409, "this order is unknown, has ended, or was decided before")
    return {"approved": approved}


@app.get("/orders/{number}")
def show(number: int) -> object:
    order = pipeline.find(number)
    if order is None:
        raise HTTPException(404, "this order is unknown, or is older than the history")
    return {"state": order.state(), "events": [describe(event) for event in order.history()]}


def describe(event: quorate.JobEvent) -> object:
    steps = [entry.name.decode() for entry in event.entries if entry.kind == "step"]
    return {"outcome": event.outcome, "at": event.ended_at, "steps": steps}
