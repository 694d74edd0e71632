"""How a worker returns a job to its topic, and the warning if the job's TTL then drops it."""

import logging
from dataclasses import dataclass, replace
from typing import Any

from ._arguments import Duration, seconds, shown
from ._messages import Message, nack_words

log = logging.getLogger("quorate")

_LEVEL_3_DELAY_MAX = 30 * 86_400


@dataclass(frozen=True, kw_only=True)
class Nack:
    delay: Duration | None = None
    keep: bool = False
    dead: bool = False
    reason: str | None = None
    backoff: float = 0
    """The seconds by which the topic delays the job if there is no `delay`."""

    def words(self, delivery: Message) -> list[bytes]:
        return nack_words(delivery, delay=self.delay, keep=self.keep, dead=self.dead, reason=self.reason)

    def for_level_3(self) -> "Nack":
        """Replaces a delay that needs feature level 4."""
        return replace(self, delay=_LEVEL_3_DELAY_MAX)

    def warn_of_drop(self, delivery: Message, row: Any, held_for: float) -> None:
        """`row` is from FETCH. It shows a TTL only from feature level 4 on."""
        if not isinstance(row, dict) or row.get("on_expiry") != b"drop":
            return
        is_dead = self.dead or row["failures"] + (not self.keep) >= (row["max_deliver"] or 0) > 0
        delay = self.backoff if self.delay is None else seconds("delay", self.delay)
        if not is_dead and held_for + delay >= row["expires_in"] / 1000:
            log.warning(
                "job %d of %r will be dropped, because its ttl is over before it can run again; "
                "configure_topic with on_expiry='dead' keeps such jobs as dead letters",
                delivery.id,
                shown(delivery.topic),
            )
