"""The relay in Python. languages.test.mjs describes it."""

import quorate

q = quorate.Client(exact_values=True)


@q.worker("{relay}python", json=True, concurrency=16)
def worker(job):
    value, route = job.data["value"], job.data["route"]
    stored = job.step("keep", lambda: value)
    signal = job.wait_for("value")
    if not route:
        return [value, stored, signal]
    child = job.spawn("next", route[0], {"value": value, "route": route[1:]}, json=True)

    def send():
        job.transaction.signal(route[0], child.id, "value", signal)

    job.step("signal", send)
    return [value, stored, signal, *child.result()]


worker.run()
