"""A value comes back equal, or the client says that it will not."""

import asyncio
import collections
import enum
import json
import logging
import random
import struct

import quorate
from nodes import PATIENCE

from .support import NodeTest

SEEDS = 60
USES = ("body", "step", "signal", "result", "progress")


class Color(enum.IntEnum):
    RED = 1


class Text(str):
    pass


Point = collections.namedtuple("Point", "x y")
CHANGED = (
    (1, 2),
    Point(1, 2),
    Color.RED,
    Text("a"),
    {7: "a"},
    {None: 1},
    {True: 1, "true": 2},
    {1.5: 1},
    collections.defaultdict(list),
    collections.Counter("aa"),
    "\ud83d" + "\ude00",
    {"\ud83d" + "\ude00": 1},
)


def generate(rng, depth=0):
    """About one value in four has a part that JSON changes."""
    kind = rng.randrange(4 if depth == 0 else 0, 7 if depth < 3 else 4)
    if depth and rng.random() < 0.06:
        return rng.choice(CHANGED)
    if kind == 0:
        return rng.choice((None, True, False, 0, -0.0, 3.0, 1e21, 2**53 + 1, 1234567890123456800))
    if kind == 1:
        return rng.randrange(-(2 ** rng.randrange(200)), 2 ** rng.randrange(200))
    if kind == 2:
        (number,) = struct.unpack("d", rng.randbytes(8))
        return number if abs(number) < float("inf") else 0.5
    if kind == 3:
        return generate_text(rng)
    items = [generate(rng, depth + 1) for _ in range(rng.randrange(5))]
    return items if kind == 4 else {generate_text(rng): item for item in items}


def generate_text(rng):
    return "".join(rng.choices('a"\\\0\n\u00e4\u2028\U0001f600\udc80', k=rng.randrange(4)))


def same(first, second):
    """Stricter than `==`, for which 1, 1.0, True and an enum are all equal."""
    if type(first) is not type(second):
        return False
    if isinstance(first, dict):
        return same(list(first), list(second)) and same(list(first.values()), list(second.values()))
    if isinstance(first, list):
        return len(first) == len(second) and all(map(same, first, second, strict=True))
    return first == second and repr(first) == repr(second)


class Warnings(logging.Handler):
    def __init__(self):
        super().__init__()
        self.lines = []

    def emit(self, record):
        if "will not come back equal" in record.getMessage():
            self.lines.append(record.getMessage())


class ValuesTest(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.warnings = Warnings()
        logging.getLogger("quorate").addHandler(self.warnings)
        self.addCleanup(logging.getLogger("quorate").removeHandler, self.warnings)

    def round_trip(self, q, value, uses=USES):
        """Returns what has come back in each of these uses."""
        sent, back = {use: value if use in uses else None for use in USES}, {}

        @q.worker(self.name, json=True)
        def worker(job):
            back["body"] = job.data
            back["step"] = job.step("step", lambda: sent["step"])
            back["signal"] = job.wait_for("signal")
            job.set_progress(sent["progress"])
            return sent["result"]

        handle = q.submit(self.name, sent["body"], json=True)
        try:
            handle.signal("signal", sent["signal"])
        except TypeError:
            handle.cancel()
            raise
        worker.run_until_empty()
        return back | {"result": handle.result(PATIENCE), "progress": handle.progress()}

    def test_a_value_comes_back_equal_or_gives_one_warning_in_each_use(self) -> None:
        changed = 0
        for seed in range(SEEDS):
            value = generate(random.Random(seed))
            self.warnings.lines.clear()
            with self.subTest(seed=seed, value=value), quorate.connect(self.url, exact_values=False) as q:
                back = self.round_trip(q, value)
                lost = [use for use in USES if not same(value, back[use])]
                self.assertEqual(len(self.warnings.lines), len(lost))
                self.assertEqual([use for use in USES if f"the {use}" in str(self.warnings.lines)], lost)
                changed += bool(lost)
        self.assertTrue(SEEDS / 10 < changed < SEEDS / 2, changed)

    def test_exact_values_accepts_exactly_the_values_that_come_back_equal(self) -> None:
        exact, lenient = self.q, self.connect(self.url, exact_values=False)
        for seed in range(SEEDS, 4 * SEEDS):
            value = generate(random.Random(seed))
            with self.subTest(seed=seed, value=value):
                handle = lenient.submit(self.name, "")
                handle.signal("go", value)
                stored = self.q.call("QSTEPS", self.name, handle.id)[0]["value"]
                is_equal = same(value, json.loads(stored.removeprefix(b"json:")))
                try:
                    exact.job(self.name, handle.id).signal("again", value)
                except TypeError:
                    self.assertFalse(is_equal)
                else:
                    self.assertTrue(is_equal)

    def test_a_change_is_found_at_the_end_of_a_long_list(self) -> None:
        rows = [{"id": number, "tags": ["\ud83d", "\ude00"], "note": None} for number in range(100)]
        self.q.publish(self.name, rows, json=True)
        for part in (1, 2), Text("a"), {1: 2}, {Text("id"): 1}, "\ud83d\ude00", {"\ud83d\ude00": 1}:
            with self.subTest(part=ascii(part)), self.assertRaisesRegex(TypeError, r"at \[100\]\['tags'\]"):
                self.q.publish(self.name, [*rows, {"tags": [part]}], json=True)

    def test_exact_values_refuses_in_each_use(self) -> None:
        q, fault = (
            self.connect(self.url),
            r"would not come back equal: it has a tuple at \['a'\]\[1\]",
        )
        q.configure_topic(self.name, max_failures=1)
        for use in USES:
            refusal = TypeError if use in ("body", "signal") else quorate.JobFailedError
            with self.subTest(use), self.assertRaisesRegex(refusal, f"the {use}.* {fault}"):
                self.round_trip(q, {"a": [0, ()]}, [use])
        self.assertEqual((self.stored_messages(self.name), self.warnings.lines), (0, []))
        self.assertEqual(self.round_trip(q, b"\xff", ["step", "signal", "result"])["step"], b"\xff")

    def test_exact_values_guards_each_way_to_publish(self) -> None:
        q, topic = self.connect(self.url), f"{self.name}:next"
        calls = [
            lambda: q.publish(topic, (), json=True),
            lambda: q.publish_full(topic, (), json=True),
            lambda: q.with_timeout(5).submit(topic, (), json=True),
            lambda: q.commit(quorate.Transaction().publish(topic, (), json=True)),
            lambda: q.commit(quorate.Transaction().signal(topic, 1, "go", ())),
            lambda: q.worker(topic, json=True)(print).schedule("often", every=1, body=()),
            lambda: asyncio.run(quorate.AsyncClient(self.url).publish(topic, (), json=True)),
        ]
        for call in calls:
            self.assertRaisesRegex(TypeError, "it is a tuple", call)

        @q.worker(self.name)
        def worker(job):
            self.assertRaisesRegex(TypeError, "it is a tuple", job.spawn, "child", topic, (), json=True)
            self.assertRaisesRegex(TypeError, "it is a tuple", job.transaction.publish, topic, (), json=True)

        handle = q.submit(self.name, "")
        worker.run_until_empty()
        self.assertEqual((handle.state(), self.stored_messages(topic)), ("done", 0))

    def test_a_warning_comes_once_for_each_use_and_type(self) -> None:
        @self.connect(self.url, exact_values=False).worker(self.name)
        def worker(job):
            for number in range(3):
                job.step(f"pair {number}", lambda: (1, 2))
            job.step("prices", lambda: {"by id": {7: "secret"}})
            return 1, 2  # Nobody has asked for it.

        self.q.publish_many(self.name, ["a", "b"])
        worker.run_until_empty()
        pair, prices = self.warnings.lines
        self.assertRegex(pair, "^the value of the step 'pair 0' .*: it is a tuple.*exact_values=False")
        self.assertIn("it has a dict with a key of type int at ['by id']", prices)
        self.assertNotIn("secret", prices)
