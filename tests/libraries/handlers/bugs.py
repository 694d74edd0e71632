"""For each bug of workers/python_bugs.py: a program that meets it, and the fault to be found."""

from program import Children, Hang, Lock, Poll, Program, Raise, Sleep, Step, Wait, Write

_STEP = Step("step1", (Write("write2"),))
_SLEEP = Sleep("sleep3")

BUGS = {
    "forget_steps": (Program((_STEP, _SLEEP)), "a step commits twice"),
    "forget_children": (
        Program((Children(("child1",), joins=False, reads="none"), _SLEEP)),
        "a child is published twice",
    ),
    "skip_steps": (Program((_STEP,)), "other writes commit"),
    "lose_values": (Program((_STEP,)), "a call returns a wrong value"),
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
}
