"""Marks an import as failed when its job has died, whatever the cause."""

from datetime import timedelta

import quorate
import services

app = quorate.App()
imports = quorate.Task("{imports}jobs", str, int, keep=timedelta(days=7))
loads = quorate.Task("{imports}loads", str, int, keep=timedelta(days=7))


@app.handler(imports)
def run_import(job: quorate.TaskJob[str]) -> int:
    try:
        rows = job.spawn("load", loads, job.data).result()
    except quorate.StepFailedError:
        # This is no step: a step would store the failure, and a retry would skip the child.
        services.set_status(job.data, "failed")
        raise
    services.set_status(job.data, "done")
    return rows


@app.handler(loads)
def load(job: quorate.TaskJob[str]) -> int:
    return services.load(job.data, job.idempotency_key("load"))


if __name__ == "__main__":
    app.run(quorate.Client())
