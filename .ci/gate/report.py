"""Prints the end of a run. The failures come last, because a long output is cut at its beginning."""

from dataclasses import dataclass, field

from results.outcomes import Outcome, excerpt

from .passes import Passes
from .table import Stage

SLOWEST_TESTS = 15
LINES_OF_ALL_FAILURES = 600


@dataclass
class Result:
    seconds: int = 0
    processor_seconds: float = 0
    last_seconds: int | None = None
    outcomes: list[Outcome] = field(default_factory=list)
    is_ended: bool = True
    """The deadline or a signal has ended it."""

    @property
    def flaky(self) -> list[Outcome]:
        return [outcome for outcome in self.outcomes if outcome.is_flaky]

    @property
    def failed(self) -> list[Outcome]:
        return [outcome for outcome in self.outcomes if outcome.failure is not None and not outcome.is_flaky]

    @property
    def verdict(self) -> str:
        return "FAILED" if self.failed else "ended" if self.is_ended else "flaky" if self.flaky else "passed"


def minutes(seconds: float) -> str:
    return f"{int(seconds) // 60:3} min {int(seconds) % 60:02} s"


def print_owed(stages: list[Stage], passes: Passes) -> None:
    for stage in stages:
        seconds = passes.seconds(stage)
        print(f"{stage.name:18}{'  no recorded time' if seconds is None else minutes(seconds)}")


def print_times(results: dict[str, Result], seconds: float) -> None:
    print("\n== Stages; + marks a build or an installation")
    for name, result in results.items():
        before = "" if result.last_seconds is None else f"  recorded {minutes(result.last_seconds)}"
        print(
            f"{name:18}{minutes(result.seconds)}  CPU {minutes(result.processor_seconds)}  {result.verdict:6}{before}"
        )
    print(f"{'total':18}{minutes(seconds)}  CPU {minutes(sum(it.processor_seconds for it in results.values()))}")
    print("\n== The slowest tests and commands")
    times = [(outcome.seconds, name, outcome.name) for name, result in results.items() for outcome in result.outcomes]
    for test_seconds, stage_name, name in sorted(times, reverse=True)[:SLOWEST_TESTS]:
        print(f"{test_seconds:6.0f} s  {stage_name}: {name[:140]}")


def _print_findings(title: str, findings: list[tuple[str, Outcome]], lines_max: int) -> None:
    if findings:
        print(f"\n== {title}")
    for stage, outcome in findings:
        print(f"-- {stage}: {outcome.name}\n{excerpt(outcome.failure or '', lines_max)}")


def print_verdict(results: dict[str, Result], is_complete: bool) -> bool:
    """Returns whether the run has passed."""
    flaky = [(name, outcome) for name, result in results.items() for outcome in result.flaky]
    failed = [(name, outcome) for name, result in results.items() for outcome in result.failed]
    passed = sum(len(result.outcomes) for result in results.values()) - len(failed)
    if not is_complete:
        failed.append(("the run", Outcome("a signal has ended it", 0, "")))
    _print_findings("Flaky: these have passed only on their rerun. Repair them before the next feature", flaky, 30)
    _print_findings("Failures", failed, min(120, max(15, LINES_OF_ALL_FAILURES // max(1, len(failed)))))
    print()
    for word, findings in (("flaky", flaky), ("FAILED", failed)):
        for stage, outcome in findings:
            print(f"{word} {stage}: {outcome.name[:140]}")
    print(f"{passed} passed, {len(failed)} failed")
    return not failed
