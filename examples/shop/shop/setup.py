"""Optional settings: fewer retries, and a rate for letters. `python -m shop.setup` applies them.

Workers do not run it: an old one that restarts would put its old values back.
"""

import quorate

from . import tasks


def set_up(q: quorate.Client) -> None:
    q.configure_topic(tasks.orders.topic, max_failures=8, backoff=[1, 10, 60, 600])
    q.configure_topic(tasks.letters.topic, max_failures=3, rate=(10, 1))


if __name__ == "__main__":
    with quorate.connect() as client:
        set_up(client)
