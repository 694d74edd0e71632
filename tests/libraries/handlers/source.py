"""What the renderers of all languages share."""

import contextlib
from collections.abc import Iterator

SLEEP_MS = 2
"""For a durable sleep, the timeout of a wait, and the delays of `Postpone` and `Retry`."""
CANCEL_AFTER_MS = 2
SHORT_TIMEOUT_MS = 30
LONG_TIMEOUT_MS = 600_000


class Source:
    """Collects the lines of one handler."""

    def __init__(self, indent: str) -> None:
        self.counters: list[str] = []
        """The variables of the loops around the present line."""
        self._lines: list[str] = []
        self._indent = indent
        self._depth = 0
        self._variables = 0

    def text(self) -> str:
        return "".join(self._lines)

    def line(self, text: str) -> None:
        self._lines.append(f"{self._indent * self._depth}{text}\n")

    @contextlib.contextmanager
    def nested(self, opening: str, closing: str = "") -> Iterator[None]:
        self.line(opening)
        self._depth += 1
        yield
        self._depth -= 1
        if closing:
            self.line(closing)

    @contextlib.contextmanager
    def counter(self) -> Iterator[str]:
        self.counters.append(self.variable("i"))
        yield self.counters[-1]
        self.counters.pop()

    def variable(self, prefix: str) -> str:
        self._variables += 1
        return f"{prefix}{self._variables}"
