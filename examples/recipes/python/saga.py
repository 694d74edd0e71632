"""A saga with compensation: books all parts of a trip, or none."""

from dataclasses import dataclass
from datetime import date, timedelta
from functools import partial

import quorate
import services


@dataclass
class Trip:
    day: date


app = quorate.App()
trips = quorate.Task("trips", Trip, list[str] | None, keep=timedelta(days=7))


@app.handler(trips)
def book_trip(job: quorate.TaskJob[Trip]) -> list[str] | None:
    keys, bookings = {}, []
    try:
        for part in "car", "hotel", "flight":
            # A step that fails may still have booked, so it is compensated too.
            keys[part] = job.idempotency_key(part)
            bookings.append(job.step(f"book {part}", partial(services.book, part, job.data.day, keys[part])))
    except quorate.StepFailedError:
        for part in reversed(keys):
            job.step(f"cancel {part}", partial(services.cancel, keys[part]))
        return None
    return bookings


if __name__ == "__main__":
    app.run(quorate.Client())
