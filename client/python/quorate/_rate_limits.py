"""The request and the result of `rate_limit`."""

from dataclasses import dataclass

from ._arguments import Duration, Name, count_word, millis, positive_seconds, word
from ._errors import UsageError
from ._protocol.request import Request, Resend


@dataclass(frozen=True, slots=True)
class RateLimitResult:
    """The answer of `rate_limit`. It is true if the call is allowed."""

    allowed: bool
    remaining: int
    """So many further calls with a cost of 1 would be allowed now."""
    retry_after: float
    """The seconds until the same call would be allowed; 0 if it was."""

    def __bool__(self) -> bool:
        return self.allowed


def rate_limit_request(key: Name, limit: int, per: Duration, cost: int, burst: int | None) -> Request:
    period = millis("per", positive_seconds("per", per)) + b"ms"
    words = [b"RATELIMIT", word(key), count_word("limit", limit), period, b"COST", count_word("cost", cost)]
    if burst is not None:
        words += (b"BURST", count_word("burst", burst))
    if cost > (burst or limit):
        raise UsageError(f"a cost of {cost} would never be allowed; pass a burst of at least {cost}")
    return Request(words, Resend.SESSION, words[1])


def rate_limit_of(reply: list[int]) -> RateLimitResult:
    return RateLimitResult(bool(reply[0]), reply[1], reply[2] / 1000)
