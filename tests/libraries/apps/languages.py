"""All scenarios, for each library."""

from . import crashes, drills, life, locks, mistakes, plain, presence, results, slots

_SCENARIOS = (
    slots.Slots,
    life.Life,
    plain.Plain,
    mistakes.Mistakes,
    results.Results,
    locks.Locks,
    crashes.Crashes,
    drills.Drills,
    presence.Presence,
)


class Python(*_SCENARIOS):
    language = "blocking"


class Asyncio(*_SCENARIOS):
    language = "asyncio"


class TypeScript(*_SCENARIOS):
    language = "typescript"


class Go(*_SCENARIOS):
    language = "go"


class Rust(*_SCENARIOS):
    language = "rust"
    # Rust's standard library has no HTTP, and a handler cannot ignore that its future is dropped.
    test_probes_over_http = test_abandoned_handlers_have_one_bound = None
