// Marks an import as failed when its job has died, whatever the cause.

import { defineTask, StepFailedError } from "quorate";
import { app, q } from "./app.js";
import { services } from "./services.js";

const task = defineTask<string, number>("{imports}jobs", { keep: 7 * 86_400_000 });
const loads = defineTask<string, number>("{imports}loads", { keep: 7 * 86_400_000 });
export const imports = q.task(task);

app.handler(task, async (job) => {
  const child = await job.spawn("load", loads, job.data);
  try {
    const rows = await child.result();
    services.setStatus(job.data, "done");
    return rows;
  } catch (error) {
    // This is no step: a step would store the failure, and a retry would skip the child.
    if (error instanceof StepFailedError) services.setStatus(job.data, "failed");
    throw error;
  }
});

app.handler(loads, (job) => services.load(job.data, job.idempotencyKey("load")));
