"""Frames, URLs and routing. These tests need no node."""

import json
import pickle
import re
import struct
import unittest
from typing import Any

import quorate
from quorate._protocol import frames, routing
from quorate._protocol.request import Resend
from quorate._protocol.url import parse_url

from . import REPOSITORY

VECTORS = json.loads((REPOSITORY / "tests/data/frames.json").read_text())


def expected(vector: Any) -> Any:
    if isinstance(vector, str):
        return vector.encode()
    if isinstance(vector, list):
        return [expected(value) for value in vector]
    if not isinstance(vector, dict):
        return vector
    if "map" in vector:
        return {name: expected(value) for name, value in vector["map"]}
    if "error" in vector:
        return " ".join(vector["error"])
    return bytes.fromhex(vector["hex"]) if "hex" in vector else vector["status"]


def encoded(value: Any) -> bytes:
    if value is None:
        return b"\0"
    if isinstance(value, int):
        return struct.pack("<Bq", 2, value)
    if isinstance(value, bytes):
        return struct.pack("<BI", 3, len(value)) + value
    if isinstance(value, list):
        return struct.pack("<BI", 5, len(value)) + b"".join(map(encoded, value))
    pairs = (encoded(name.encode()) + encoded(field) for name, field in value.items())
    return struct.pack("<BI", 6, len(value)) + b"".join(pairs)


class FramesTest(unittest.TestCase):
    def test_deliveries_may_have_further_fields_or_no_limit(self) -> None:
        usual = {"id": 7, "attempt": 3, "failures": 2, "max_deliver": 16, "first_id": 5, "age": 9}
        usual |= {"key": None, "headers": {}, "body": b"work"}
        for row in (
            usual | {"body": b""},
            usual | {"age": None},
            usual | {"key": b"k"},
            usual | {"salt": 1},
            usual | {"tenant": b"acme", "salt": 1},
            usual | {"topic": b"t", "group": b"g", "reason": None},
            usual | {"max_deliver": None},
            usual | {"key": None, "headers": {"trace": b"1"}},
            {"id": 7, "first_id": 1} | usual,
            dict(reversed(usual.items())),
        ):
            body = encoded(rows := [row, usual, row])
            self.assertEqual(frames._decode(body, 0, 0), (rows, len(body)))

    def test_requests_match_the_vectors(self) -> None:
        # This client never sets the flag AFTER.
        for vector in [v for v in VECTORS["frames"] if v["kind"] == "request" and "after" not in v]:
            session = vector.get("session")
            stamp = (session["client"], session["seq"], session["lowest"]) if session else None
            words, database = expected(vector["args"]), vector.get("database")
            frame = frames.encode(vector["correlation"], words, stamp, vector["opcode"], database)
            self.assertEqual(frame.hex(), vector["hex"], vector["name"])

    def test_replies_match_the_vectors_when_they_arrive_byte_by_byte(self) -> None:
        kinds = {"reply": frames.REPLY, "push": frames.PUSH, "goodbye": frames.GOODBYE}
        for vector in [v for v in VECTORS["frames"] if v["kind"] != "request"]:
            buffer, frame = bytearray(), None
            for byte in bytes.fromhex(vector["hex"]):
                self.assertIsNone(frame)
                buffer.append(byte)
                frame = frames.take_frame(buffer)
            assert frame and not buffer
            reply = str(frame.reply) if isinstance(frame.reply, quorate.RefusedError) else frame.reply
            wanted = kinds[vector["kind"]], vector.get("correlation", 0), expected(vector["reply"])
            self.assertEqual((frame.kind, frame.correlation, reply), wanted, vector["name"])

    def test_invalid_frames_are_refused(self) -> None:
        damaged = bytearray.fromhex(VECTORS["frames"][-1]["hex"])
        damaged[-1] ^= 1
        for data in [damaged, *(bytearray.fromhex(vector["hex"]) for vector in VECTORS["refused"])]:
            with self.assertRaises(frames.FrameError, msg=data.hex()):
                frames.take_frame(data)

    def test_error_codes_and_commands_match_the_manual(self) -> None:
        manual = (REPOSITORY / "docs/protocol.md").read_text()
        commands, codes = manual.split("| opcode | command |")[1].split("| code | word |")
        row = r"\| (\d+) \| `(\w+)` \|(?: (.*) \|)?"
        self.assertEqual({int(number): code for number, code, _ in re.findall(row, codes)}, frames._CODES)
        for _, command, advice in re.findall(row, commands):
            if command.encode() in routing.READS:
                self.assertIn(advice, ("read-only", "safe"), command)
            if command.encode() in routing.WRITES:
                self.assertNotEqual(advice, "read-only", command)

    def test_errors_survive_pickle(self) -> None:
        error = pickle.loads(pickle.dumps(quorate.FencedError("FENCED stale", "FENCED")))
        self.assertEqual(
            (type(error), str(error), error.code), (quorate.FencedError, "FENCED stale", "FENCED")
        )

    def test_the_version_is_that_of_the_release(self) -> None:
        self.assertIn(f'\nversion = "{quorate.__version__}"\n', (REPOSITORY / "Cargo.toml").read_text())


class UrlTest(unittest.TestCase):
    def test_each_host_has_its_own_port_or_the_default(self) -> None:
        for text, is_tls, addresses in [
            ("quorates://a,b:7421,10.0.0.3/", True, "a:7411 b:7421 10.0.0.3:7411"),
            ("quorate://[::1],[fe80::2]:9", False, "[::1]:7411 [fe80::2]:9"),
            ("\ufeff QUORATES://node_1.example, b:1\r\n", True, "node_1.example:7411 b:1"),
            ("redis://a/0", False, "a:6379"),
        ]:
            url = parse_url(text)
            self.assertEqual((url.is_tls, " ".join(map(str, url.addresses))), (is_tls, addresses))

    def test_a_database_is_a_number_from_0_to_15(self) -> None:
        for path in ("/16", "/-1", "/01", "/1/", "/1e1", "/one", "/1?a=b", "?1"):
            with self.assertRaisesRegex(quorate.UsageError, "from /0 to /15"):
                quorate.Client(f"quorate://127.0.0.1{path}")
        for database in (16, -1, 1.0, "1", True):
            with self.assertRaisesRegex(quorate.UsageError, "from 0 to 15"):
                quorate.Client("quorate://127.0.0.1", database=database)

    def test_the_option_follows_the_hosts_or_the_database(self) -> None:
        urls = map(parse_url, ["quorate://a,b/", "quorate://a,b?prefer=leader", "quorate://a/3?prefer=first"])
        self.assertEqual(
            [(url.database, url.prefer) for url in urls], [(0, "automatic"), (0, "leader"), (3, "first")]
        )

    def test_a_login_is_decoded_and_never_shown(self) -> None:
        self.assertEqual(parse_url("quorate://:word@a").login, (b"default", b"word"))
        self.assertEqual(parse_url("quorate://a%3Ab:%40%ff+@a").login, (b"a:b", b"@\xff+"))
        self.assertEqual(parse_url("quorate://app:a@b/c:d?e#,100%@a").login, (b"app", b"a@b/c:d?e#,100%"))
        url = "quorates://app:hunter2@a"
        self.assertNotIn("hunter2", repr((parse_url(url), quorate.Client(url))))

    def test_a_password_leaves_the_machine_only_with_tls_or_on_request(self) -> None:
        # A client connects only at its first call.
        for hosts in ("db.invalid", "127.0.0.1,192.0.2.1", "[2001:db8::1]", "localhost.invalid"):
            for client in (quorate.Client, quorate.AsyncClient):
                self.assertRaisesRegex(quorate.UsageError, "tls=off", client, f"quorate://app:word@{hosts}")
            quorate.Client(f"quorate://app:word@{hosts}/1?tls=off&prefer=leader")
            quorate.Client(f"quorates://app:word@{hosts}")
            quorate.Client(f"quorate://{hosts}")
        quorate.Client("redis://app:word@LocalHost,127.0.0.2,[::1]")
        self.assertRaisesRegex(quorate.UsageError, "asks for TLS", quorate.Client, "quorates://a?tls=off")

    def test_an_error_names_the_fault_and_never_the_password(self) -> None:
        for text, fault in [
            ("", "must begin with"),
            ("app:hunter2@a", "must begin with"),
            ("quorate://", "number 1 has no host"),
            ("quorate://app:hunter2", "number 1 has a port"),
            ("quorate://hunter2@a", "without a password"),
            ("quorate://app:hunter2@a,", "number 2 has no host"),
            ("quorate://app:hunter2@a:65536", "has a port"),
            ("quorate://app:hunter2@::1", "needs brackets"),
            ("quorate://app:hunter2@[::1", "has no host"),
            ("quorate://a?password=hunter2", "no options"),
            ("quorate://a?prefer=leader&password=hunter2", "no options"),
            ("quorate://a?prefer=hunter2", "leader or first"),
            ("quorate://a/1?prefer", "leader or first"),
        ]:
            with self.assertRaisesRegex(quorate.UsageError, fault) as caught:
                quorate.Client(text)
            self.assertNotIn("hunter2", str(caught.exception))


class RoutingTest(unittest.TestCase):
    def test_slots_agree_with_redis_cluster(self) -> None:
        slots = [routing.shard_of(name, 16_384) for name in (b"123456789", b"foo", b"a{foo}{b}")]
        self.assertEqual(slots, [0x31C3, 12182, 12182])
        self.assertEqual([routing.tag_of(name) for name in (b"{}{a}", b"}{a")], [b"{}{a}", b"}{a"])

    def test_a_command_is_sent_again_only_if_that_is_safe(self) -> None:
        for line, resend, wait in [
            ("get k", Resend.READ, 0),
            ("INCR k", Resend.SESSION, 0),
            ("HINCRBY k f 1", Resend.SESSION, 0),
            ("HGETV k AFTER 1 WAIT 500", Resend.READ, 0.5),
            ("LOCK OWNER", Resend.NEVER, 0),
            ("LOCK a SHARED OWNER WAIT wait 500", Resend.REPEAT, 0.5),
            ("UNLOCK a", Resend.NEVER, 0),
            ("UNLOCK a TOKEN 5", Resend.SESSION, 0),
            ("FETCH t DETACHED", Resend.SESSION, 0),
            ("FETCH t BLOCK 2000", Resend.READ, 2),
            ("NACK t 1", Resend.NEVER, 0),
            ("NACK t 1@1", Resend.SESSION, 0),
            ("PUBLISH channel text", Resend.NEVER, 0),
            ("NEWER k", Resend.NEVER, 0),
        ]:
            request = routing.request_for(line.encode().split())
            self.assertEqual((request.resend, request.wait), (resend, wait), line)
