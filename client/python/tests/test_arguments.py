"""An argument means what it says, or is refused. Bytes arrive unchanged."""

import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import quorate
from nodes import PATIENCE

from .support import NodeTest, in_thread, shared_node


class ArgumentsTest(NodeTest):
    def test_a_missing_or_empty_argument_does_not_mean_something_else(self) -> None:
        q, name = self.q, self.name
        for call, text in (
            (lambda: q.lock(name, owner=""), "owner"),
            (lambda: q.lock(name, slots=0), "slots"),
            (lambda: q.campaign(name, None), "NoneType"),
            (lambda: q.join(name, None), "NoneType"),
            (lambda: q.pause_topic(name, tenant=None), "all tenants"),
            (lambda: q.resume_topic(name, tenant=None), "all tenants"),
            (lambda: q.set(name, 1, ttl=0), "omit it"),
            (lambda: q.set(name, 1, fence=name), "the lock itself"),
            (lambda: q.configure_topic(name, backoff=5), r"\[5\]"),
            (lambda: q.set_many(None), "mapping"),
            (lambda: q.get_or_compute(name, self.fail, ttl=0), "ttl"),
            (lambda: q.get_many(bytearray(b"ab")), "single"),
            (lambda: q.publish_many(name, {"order": 7}), "mapping"),
        ):
            self.assertRaisesRegex((quorate.UsageError, TypeError), text, call)

    def test_a_timestamp_is_no_length_of_time_and_a_number_is_no_date(self) -> None:
        for timestamp in time.time() + 3600, int(time.time() * 1000):
            with self.assertRaisesRegex(quorate.UsageError, "ttl .* timestamp"):
                self.q.set(self.name, 1, ttl=timestamp)
            with self.assertRaisesRegex(quorate.UsageError, "wait .* timestamp"):
                self.q.lock(self.name, wait=timestamp)
            with self.assertRaisesRegex(TypeError, "at must be a datetime"):
                self.q.publish(self.name, "", at=timestamp)

    def test_a_very_long_time_is_still_allowed(self) -> None:
        whole_days = (time.time() // 86_400 + 7) * 86_400
        for ttl in 10**9, 100 * 365 * 86_400, whole_days, timedelta(seconds=time.time()):
            self.assertTrue(self.q.set(self.name, 1, ttl=ttl))
        self.q.publish(self.name, "due", at=datetime.now(UTC) - timedelta(days=365))
        self.assertEqual(self.q.fetch(self.name, wait=PATIENCE)[0].body, b"due")

    def test_a_wait_with_a_unit_is_added_to_the_time_limit(self) -> None:
        hasty = self.q.with_timeout(0.5)
        with self.q.lock(self.name):
            waiting = in_thread(lambda: hasty.call("LOCK", self.name, "OWNER", "a", "WAIT", "1500ms"))
            self.assertIsNone(waiting.result(PATIENCE))

    def test_fields_that_are_not_utf8_stay_apart(self) -> None:
        self.q.set_fields(self.name, {b"\xfe": 1, b"\xff": 2})
        fields = self.q.get_hash(self.name)
        self.assertEqual(list(fields.items()), [("\udcfe", b"1"), ("\udcff", b"2")])
        self.assertRaisesRegex(quorate.UsageError, "surrogateescape", self.q.set_fields, self.name, fields)

    def test_half_an_emoji_is_refused(self) -> None:
        q, half = self.q, "\ud83d"
        for call in q.get, q.lock, q.get_prefix, lambda it: q.set(self.name, it), lambda it: q.join("a", it):
            self.assertRaisesRegex(quorate.UsageError, "surrogate", call, half)

    def test_a_ca_file_works_as_windows_saves_it(self) -> None:
        cluster = shared_node(is_secure=True)
        url = f"quorates://{cluster.add_user('windows', 'windows:')}localhost:{cluster.nodes[0].port}"
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "ca.pem")
        text = cluster.ca_file.read_text() + "# Bücher\n"
        for encoding in "utf-8", "utf-16-le", "utf-16-be":
            path.write_text("\ufeff" + text, encoding, newline="\r\n")
            self.assertIsNone(self.connect(url, ca_file=path).get("windows:a"))
        for content, encoding in (text, "utf-16-le"), ("", "utf-16"), (text, "utf-32"):
            path.write_text(content, encoding)
            self.assertRaisesRegex(quorate.UsageError, "UTF-16", quorate.Client, url, ca_file=path)
