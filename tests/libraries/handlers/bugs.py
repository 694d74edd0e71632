"""For each bug of workers/python_bugs.py: a program that meets it, and the fault to be found."""

from program import Children, Hang, Lock, Poll, Program, Raise, Sleep, Step, Wait, Write

_STEP = Step("step1", (Write("write2"),))
_SLEEP = Sleep("sleep3")
_DIES_OF_A_CHILD = Program((Children(("child1", "bad2")),))

BUGS = {
    "forget_steps": (Program((_STEP, _SLEEP)), "a step commits twice"),
    "forget_children": (
        Program((Children(("child1",), joins=False, reads="none"), _SLEEP)),
        "a child is published twice",
    ),
    "skip_steps": (Program((_STEP,)), "other writes commit"),
    "lose_values": (Program((_STEP,)), "a call returns a wrong value"),
    "forget_messages": (
        Program((Wait("early_inbox1"), _SLEEP, Wait("early_inbox2")), is_task=True),
        "the job is stuck",
    ),
    "drop_timeouts": (Program((Wait("timed1"),)), "the job is stuck"),
    "keep_locks": (Program((Lock(),)), "the next job does not end"),
    "hide_errors": (
        Program((Step("step1", (Raise("error2"),)),)),
        "the reason names no error of the program",
    ),
    "log_rejections": (Program((_SLEEP,)), "the log disagrees with the server"),
    "log_nothing": (Program((Raise("error1"),)), "a failure is not logged"),
    "drop_time_limit": (Program((Hang(),), has_time_limit=True), "a delivery does not end"),
    "fail_at_once": (Program((Poll((_SLEEP,)),)), "the worker is frozen"),
    "block_the_loop": (Program((_SLEEP,)), "the worker is frozen"),
    "die_of_sigterm": (Program((Lock(), Hang())), "the worker has crashed"),
    "lose_names": (Program((_SLEEP,)), "a delivery has another name"),
    "key_from_present_id": (_DIES_OF_A_CHILD, "a delivery has another idempotency key"),
    "delete_history": (Program((_STEP,)), "the history has other ends"),
    "omit_worker": (Program((_STEP,)), "an event does not name its worker"),
    "reverse_history": (Program((Raise("error1"),)), "the library finds another job or history"),
    "submit_without_name": (_DIES_OF_A_CHILD, "a repeated request is no duplicate"),
    "retry_without_children": (_DIES_OF_A_CHILD, "the job ends as 'dead' instead of 'done'"),
    "cancel_without_children": (Program((Children(("endless1",)),)), "a cancellation leaves a job"),
}
