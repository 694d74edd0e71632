"""Judges a case: by rules that hold for each program, and by the prediction of the model."""

import itertools
import re
import socket
from collections import Counter
from collections.abc import Iterator

import model
import program as p
from case import Case, Fault, Sequel
from dialects import Dialect
from model import Prediction, predict

_REJECTION_LOG = re.compile("is rejected")
_FAILURE_LOG = re.compile(
    "is rejected|failed in attempt|a job has failed|has reached its time limit"
    r"|^attempt \d+ of job \d+ of \S+ (has failed|cannot be committed)"
)
_LOOP_LOG = "is still running after its delivery has ended"
_ATTEMPT = re.compile(r"attempt[ =](\d+)")
_MISUSES = (model.OVERLAP, model.LOCK_OUTSIDE, model.NAME_TWICE, model.NOT_AWAITED)


def faults_of(case: Case, dialect: Dialect) -> list[Fault]:
    """The faults of the sequel come last."""
    if case.fault:
        return [case.fault]
    faults = list(_check_steering(case)) if isinstance(case, Sequel) else []
    if isinstance(case, Sequel) and case.verb != "retry":
        return faults
    faults += [Fault("a call returns a wrong value", event.text) for event in case.named("wrong")]
    for check in (_check_end, _check_log, _check_outcomes, _check_commits, _check_cancelled):
        faults += check(case)
    if prediction := prediction_for(case, dialect):
        faults += _compare(case, prediction)
    faults += [*_check_reason(case, dialect), *_check_identity(case), *_check_history(case)]
    return faults + (faults_of(case.sequel, dialect) if case.sequel else [])


def prediction_for(case: Case, dialect: Dialect) -> Prediction | None:
    """Returns None also if a slow machine has changed the order of the program's timers."""
    if isinstance(case, Sequel) and not prediction_for(case.before, dialect):
        return None
    prediction = predict(case.program, dialect, is_retried=isinstance(case, Sequel))
    if not prediction or case.named("outlasted"):
        return None
    if case.named("restart") and any(map(_counts_in_the_process, p.walk(case.program.body))):
        return None
    if prediction.timed_steps > len(case.named("stalls")):
        return None
    hanging = {event.attempt for event in case.named("hangs")}
    limited = {it.attempt for it in case.named("outcome") if re.search(model.TIME_LIMIT, it.text)}
    return prediction if limited <= hanging else None


def _counts_in_the_process(statement: p.Statement) -> bool:
    return isinstance(statement, p.Conflict) or (isinstance(statement, p.Raise) and statement.is_once)


def _check_end(case: Case) -> Iterator[Fault]:
    assert case.settled
    if case.final.state == "gone":
        yield Fault("the job is gone without its result")
    elif case.final.state == "leased":
        yield Fault("the job is leased after SIGTERM")
    elif case.next_id and case.final.state != case.settled.state:
        yield Fault("the job has changed after its end", f"from {case.settled.state} to {case.final.state}")


def _check_log(case: Case) -> Iterator[Fault]:
    """The cluster tells each delivery the failures before it, so each line can be compared."""
    kind = "the log disagrees with the server"
    lines = [event.text for event in case.named("log") if _FAILURE_LOG.search(event.text)]
    # During a stop nothing counts, but Go's line quotes the error, such as the time limit.
    lines = [line for line in lines if "quorate: a job will run again" not in line]
    rejections = list(filter(_REJECTION_LOG.search, lines))
    if len(rejections) > (case.final.state == "dead"):
        yield Fault(
            kind, f"it has {len(rejections)} rejections, and the job is in the state {case.final.state}"
        )
    logged = Counter(int(found[1]) if (found := _ATTEMPT.search(line)) else None for line in lines)
    # The failures before each delivery, and after the last one.
    counts = sorted((event.attempt, event.failures) for event in case.named("began"))
    retried = {event.attempt for event in case.named("outcome") if event.text.startswith("Retry")}
    # A step that the handler has left running may be stored last, and then resets the count.
    outrun = {event.attempt for event in case.named("outcome") if "without waiting for" in event.text}
    for (attempt, failures), (later, after) in itertools.pairwise([*counts, (0, case.final.failures)]):
        is_fatal = not later and case.final.state == "dead"
        if logged[attempt] > (1 if after or is_fatal or attempt in outrun else 0):
            yield Fault(kind, f"it has {logged[attempt]} failures of attempt {attempt}, which left {after}")
        if (after > failures or is_fatal) and not (logged[attempt] or logged[None] or attempt in retried):
            yield Fault("a failure is not logged", f"attempt {attempt}")
    if case.named("loops") and not any(_LOOP_LOG in event.text for event in case.named("log")):
        yield Fault("the log does not name a loop that catches every error")


def _check_outcomes(case: Case) -> Iterator[Fault]:
    outcomes = case.named("outcome")
    successes = sum(not event.text for event in outcomes)
    is_done = case.final.state == "done"
    # A commit can be on its way when the grace ends.
    if successes > is_done or (successes < is_done and not case.named("restart")):
        details = f"it has reported {successes} successes, and the job is in the state {case.final.state}"
        yield Fault("on_outcome disagrees with the server", details)
    if len({event.attempt for event in outcomes}) < len(outcomes):
        yield Fault("a delivery has two outcomes")


def _check_commits(case: Case) -> Iterator[Fault]:
    steps = [it for it in p.walk(case.program.body) if isinstance(it, p.Step)]
    uses = Counter(step.name for step in steps)
    stored_steps = next((event.stored_steps for event in case.history if event.outcome == "done"), None)
    if case.final.state in ("dead", "waits"):
        stored_steps = case.final.stored_steps
    for step in steps:
        for at, write in enumerate(step.body):
            if not isinstance(write, p.Write):
                continue
            counts = {name: count for name, count in case.commits.items() if _bare(name) == write.name}
            if max(counts.values(), default=0) > 1:
                yield Fault("a step commits twice", step.name)
            if at == 0 and uses[step.name] == 1 and stored_steps is not None:
                stored = {name for name in stored_steps if _bare(name) == step.name}
                if stored != {name.replace(write.name, step.name) for name in counts}:
                    yield Fault("a step and its writes commit apart", step.name)
    if twice := [name for name, count in Counter(case.children.values()).items() if count > 1]:
        yield Fault("a child is published twice", str(twice))


def _check_identity(case: Case) -> Iterator[Fault]:
    for name, _, key in {event.text.partition(" ") for event in case.named("began")}:
        if name != "program":
            yield Fault("a delivery has another name", name)
        if key != case.key:
            yield Fault("a delivery has another idempotency key", f"expected {case.key}, got {key}")


def _check_history(case: Case) -> Iterator[Fault]:
    expected = [case.final.state] * (case.final.state in ("done", "dead"))
    expected += ["dead"] * isinstance(case, Sequel)
    if (ends := [event.outcome for event in case.history if event.outcome != "failed"]) != expected:
        yield Fault("the history has other ends", f"expected {expected}, got {ends}")
    for worker in {event.worker for event in case.history}:
        if not re.fullmatch(rf"{re.escape(socket.gethostname())}:\d+(#\d+)?", worker or ""):
            yield Fault("an event does not name its worker", str(worker))


def _check_steering(case: Sequel) -> Iterator[Fault]:
    """Compares what the library has found, and what a cancellation has left."""
    state = {"look": "done", "retry": "dead", "cancel": "delayed"}[case.verb]
    expected = " ".join([str(case.id), state, *(event.outcome for event in case.before.history)])
    if (found := [event.text for event in case.named("found")])[:1] != [expected]:
        yield Fault("the library finds another job or history", f"expected {expected}, got {found}")
    if case.verb != "look" and [event.text for event in case.named("duplicate")][:1] != [str(case.id)]:
        yield Fault("a repeated request is no duplicate")
    if case.verb == "cancel" and (
        case.open_children or [it.outcome for it in case.history[:1]] != ["removed"]
    ):
        yield Fault("a cancellation leaves a job", f"{case.open_children} children stay")


def _check_cancelled(case: Case) -> Iterator[Fault]:
    effects = set(map(_bare, [*case.children.values(), *case.commits]))
    for statement in p.walk(case.program.body):
        if isinstance(statement, p.Around) and statement.form == "cancelled":
            for name in effects.intersection(_effects_of_calls(statement.body)):
                yield Fault("a cancelled call takes effect", name)


def _effects_of_calls(block: p.Block) -> Iterator[str]:
    for statement in block:
        if isinstance(statement, p.Children):
            yield from statement.names
        elif isinstance(statement, p.Step):
            yield from (it.name for it in statement.body if isinstance(it, p.Write))
        elif not (isinstance(statement, p.Around) and statement.form == "shield"):
            for inner in p.blocks_of(statement):
                yield from _effects_of_calls(inner)


def _check_reason(case: Case, dialect: Dialect) -> Iterator[Fault]:
    if case.final.state != "dead":
        return
    summary = _summary(case)
    if not re.search("|".join([*_own_errors(case.program, dialect), *_MISUSES]), summary):
        yield Fault("the reason names no error of the program", summary)
    if model.OVERLAP in summary and not re.search("timeout|job.[jJ]oin", summary):
        yield Fault("the reason of a misuse lacks the right form", summary)


def _own_errors(program: p.Program, dialect: Dialect) -> Iterator[str]:
    if program.has_time_limit:
        yield model.TIME_LIMIT
    for statement in p.walk(program.body):
        match statement:
            case p.Raise(name, kind) if kind != "postpone":
                yield model.named(name) + f"|{model.STEP_CANCELLED}" * (kind == "panic")
            case p.BadCommand():
                yield model.BAD_COMMAND
            case p.Wait(name) if statement.has_timeout:
                yield model.named(name)
            case p.Children(names):
                yield from (model.named(name) for name in names if name.startswith("bad"))
            case p.Around("short_timeout"):
                yield f"{model.TIMEOUT}|{model.STEP_CANCELLED}"
            case p.Around("cancel" | "cancelled"):
                yield f"{model.CANCELLED}|{model.STEP_CANCELLED}"
            case p.Together("all" | "any") if dialect.has_ownership:
                yield model.STEP_CANCELLED
            case p.Together("first" | "group") | p.Around("long_timeout"):
                yield f"context canceled|{model.STEP_CANCELLED}"


def _compare(case: Case, prediction: Prediction) -> Iterator[Fault]:
    final = case.final
    state = "hangs" if not case.next_id else final.state
    if state != prediction.state:
        yield Fault(f"the job ends as '{state}' instead of '{prediction.state}'", _summary(case))
        return
    if state == "dead" and not re.search(prediction.reason, _summary(case)):
        yield Fault("the reason names another error", f"expected {prediction.reason}, got {_summary(case)}")
    if state == "waits" and not any(re.search(prediction.reason, name) for name in final.awaited):
        yield Fault("the job waits for something else", f"expected {prediction.reason}, got {final.awaited}")
    if state == "hangs" and (final.state != "ready" or final.failures > case.named("began")[-1].failures):
        yield Fault("SIGTERM does not return the job without a failure", str(final))
    if case.commits != prediction.commits:
        yield Fault("other writes commit", f"expected {dict(prediction.commits)}, got {dict(case.commits)}")
    if (children := set(case.children.values())) != prediction.children:
        yield Fault("other children exist", f"expected {set(prediction.children)}, got {children}")


def _summary(case: Case) -> str:
    """Returns the first line of the reason, because a traceback quotes the program."""
    return case.final.reason.partition("\n")[0]


def _bare(name: str) -> str:
    return name.partition(".")[0]
