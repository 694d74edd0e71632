"""The retries and limits of the topics. Run `python -m shop.setup` once for each deploy.

Workers do not run it: an old one that restarts would put its old values back.
"""

import quorate

from . import tasks


def set_up(q: quorate.Client) -> None:
    for task in tasks.app.tasks:
        q.configure_topic(task.topic, max_crashes=3)
        q.configure_topic(f"{task.topic}.dlq", dead_ttl=tasks.MONTH)
    q.configure_topic(tasks.orders.topic, max_failures=8, backoff=[1, 10, 60, 600])
    q.configure_topic(tasks.letters.topic, max_failures=3, rate=(10, 1))


if __name__ == "__main__":
    with quorate.connect() as client:
        set_up(client)
