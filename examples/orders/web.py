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
    try:
        if pipeline.decide(number, approved):
            return {"approved": approved}
    except quorate.JobGoneError:
        pass
    raise HTTPException(409, "this order is unknown, or was decided before")
