// A saga with compensation: books all parts of a trip, or none.

import { defineTask, StepFailedError } from "quorate";
import { z } from "zod";
import { app, q } from "./app.js";
import { services } from "./services.js";

const body = z.object({ day: z.coerce.date<Date>() });
const result = z.array(z.string()).nullable();
const task = defineTask("trips", { body, result, keep: 7 * 86_400_000 });
export const trips = q.task(task);

app.handler(task, async (job) => {
  const tried = [];
  const bookings = [];
  try {
    for (const part of ["car", "hotel", "flight"]) {
      // A step that fails may still have booked, so it is compensated too.
      const key = job.idempotencyKey(part);
      tried.unshift({ part, key });
      bookings.push(await job.step(`book ${part}`, () => services.book(part, job.data.day, key)));
    }
    return bookings;
  } catch (error) {
    if (!(error instanceof StepFailedError)) throw error;
    for (const { part, key } of tried) await job.step(`cancel ${part}`, () => services.cancel(key));
    return null;
  }
});
