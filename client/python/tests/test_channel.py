"""Sessions and retries against a scripted node, for replies that a real one rarely gives."""

import re
import struct
import unittest
from collections.abc import Callable
from typing import Any, NamedTuple
from unittest import mock
from zlib import crc32

import quorate
from proxy import error_fields
from quorate._protocol import frames
from quorate._protocol.brake import Brake
from quorate._protocol.channel import Channel
from quorate._protocol.ports import Alarm, Receiver
from quorate._protocol.request import Request, Resend, waiting
from quorate._protocol.routing import request_for
from quorate._protocol.url import Address, parse_url


class Sent(NamedTuple):
    correlation: int
    session: tuple[int, ...]
    line: str


def encoded(reply: int | list[int] | str) -> bytes:
    """A text is an error: its code, and perhaps a sentence."""
    if isinstance(reply, int):
        return struct.pack("<Bq", 2, reply)
    if isinstance(reply, list):
        return struct.pack("<BI", 5, len(reply)) + b"".join(map(encoded, reply))
    name, _, text = reply.partition(" ")
    code = next(code for code in frames._CODES if frames._CODES[code] == name)
    return struct.pack("<BBI", 4, code, len(text)) + text.encode()


def frame_of(correlation: int, reply: int | list[int] | str) -> bytes:
    """An error such as "ERR cause=sessions_full text" gets a frame with fields."""
    explained = re.fullmatch(r"(\w+) cause=(\w+) (.*)", str(reply))
    kind, body = (5, error_fields(*explained.groups())) if explained else (2, encoded(reply))
    header = struct.pack("<BBBBIQ4x", 0xB5, 1, kind, 0, len(body), correlation)
    return header + struct.pack("<I", crc32(header + bytes(4) + body)) + body


CUT_OFF = "LOADING cause=no_leader not ready: this node reaches no leader of shard 0"
NO_SESSION = "LOADING not ready: this node has no session in shard 0"
LOST = "CLUSTERDOWN cause=no_leader shard 3 has no leader"


class Probe:
    """A further connection, on which the client asks whether a node serves it."""

    def __init__(self, host: str, receiver: Receiver) -> None:
        self.host = host
        self.receiver = receiver
        self.written = b""

    def write(self, data: bytes) -> None:
        self.written += data

    def close(self) -> None:
        pass


class ChannelTest(unittest.TestCase):
    """The test is the host, the wire and the clock of the channel."""

    backlog = 0

    def setUp(self) -> None:
        self.now = 100.0
        for module in ("channel", "connection", "node_check"):
            patch = mock.patch(f"quorate._protocol.{module}.clock", lambda: self.now)
            patch.start()
            self.addCleanup(patch.stop)
        self.alarms: list[Alarm] = []
        self.sent: list[Sent] = []
        self.hosts: list[str] = []
        self.probes: list[Probe] = []
        self.is_connected = False
        self.channel = Channel(
            parse_url("quorate://a,b?prefer=first"), self, lambda _: None, lambda: None, Brake()
        )
        self.first = self.submit("INCR n")
        self.accept()
        self.answer("SESSION OPEN 0", [64, 1])

    def dial(self, address: Address, turn: int, receiver: Receiver) -> ChannelTest | Probe:
        if self.is_connected:
            self.probes.append(Probe(address.host, receiver))
            return self.probes[-1]
        self.is_connected = True
        self.hosts.append(address.host)
        self.receiver = receiver
        return self

    def alarm(self, callback: Callable[[], None]) -> Alarm:
        self.alarms.append(Alarm(callback, lambda _: None))
        return self.alarms[-1]

    def discard_unsent(self) -> None:
        pass

    def close(self) -> None:
        self.is_connected = False
        self.sent.clear()

    def write(self, data: bytes) -> None:
        while data:
            flags, length, correlation = struct.unpack_from("<3xBIQ", data)
            body, data = data[24 : 24 + length], data[24 + length :]
            session, body = struct.unpack_from("<" + "QQQ" * flags, body), body[24 * flags + 4 :]
            words = []
            while body:
                end = 4 + struct.unpack_from("<I", body)[0]
                words.append(body[4:end].decode())
                body = body[end:]
            self.sent.append(Sent(correlation, session, " ".join(words)))

    def submit(self, line: str) -> Request:
        request = request_for(line.encode().split())
        self.channel.submit(request)
        self.channel.flush()
        return request

    def answer(self, start: str, reply: int | list[int] | str) -> Sent:
        sent = next(sent for sent in self.sent if sent.line.startswith(start))
        self.sent.remove(sent)
        self.receiver.wire_received(frame_of(sent.correlation, reply))
        return sent

    def play(self, seconds: float, own: dict[str, Any], other: dict[str, Any]) -> None:
        """The nodes a and b answer these commands for a while, each after 0.2 s."""
        for _ in range(round(seconds / 0.2)):
            self.advance(0.2)
            for sent in list(self.sent):
                if sent in self.sent and sent.line.split()[0] in own:
                    self.answer(sent.line, own[sent.line.split()[0]])
            while self.probes:
                probe = self.probes.pop(0)
                replies = own if probe.host == "a" else other
                probe.receiver.wire_opened()
                probe.receiver.wire_received(frame_of(0, replies["READY"]))
                if b"OPEN" in probe.written:
                    self.assertTrue(probe.written.endswith(b"3"))
                    probe.receiver.wire_received(frame_of(0, replies.get("SESSION", LOST)))

    def accept(self) -> None:
        self.receiver.wire_opened()
        for start in ("CLIENT LEVEL 9", "CLIENT SETINFO", "CLIENT CAUSES ON", "CLIENT REMOVALS ON"):
            self.answer(start, 1)

    def advance(self, seconds: float) -> None:
        self.now += seconds
        for alarm in self.alarms:
            if alarm.when <= self.now:
                alarm.fire()

    def reconnect(self) -> None:
        self.receiver.wire_failed(quorate.UnavailableError("cut"))
        self.advance(0.5)
        self.accept()

    def start_waits(self, count: int) -> list[Request]:
        requests = [waiting([b"LOCK", b"%d" % number], b"WAIT", 600) for number in range(count)]
        for request in requests:
            self.channel.submit(request)
        self.channel.flush()
        return requests

    def sent_locks(self) -> list[int]:
        return [int(sent.line.split()[1]) for sent in self.sent if sent.line.startswith("LOCK")]

    def test_a_wait_goes_on_after_the_session_of_its_node_has_ended(self) -> None:
        (request,) = self.start_waits(1)
        self.answer(
            "LOCK",
            "ERR cause=node_session_ended the session of this connection's node has ended",
        )
        self.advance(0.5)
        self.answer("LOCK", 7)
        self.assertEqual(request.result(), 7)

    def test_a_crowd_is_resent_in_batches_and_in_order_but_a_renewal_at_once(self) -> None:
        def refuse_all() -> None:
            for command in ["LOCK"] * 400 + ["RENEW"]:
                self.answer(command, "TRYAGAIN")
            self.advance(0.5)

        self.start_waits(400)
        renewal = Request([b"RENEW"], Resend.READ)
        renewal.is_urgent = True
        self.channel.submit(renewal)
        for fault in (self.reconnect, refuse_all):
            fault()
            self.assertEqual((self.sent_locks(), renewal.is_sent), (list(range(64)), True))
            self.advance(0.2)
            self.assertEqual(self.sent_locks(), list(range(400)))

    def test_a_full_disk_ends_only_a_request_that_asks_for_it(self) -> None:
        commit = self.submit("SET k v")
        commit.reports_full_disk = True
        for command in ("INCR", "SET"):
            self.answer(command, "BUSY cause=disk_full shard 0 rejects writes: the disk of node 1 is full")
        self.assertEqual((self.first.is_done, commit.error.code), (False, "BUSY"))

    def test_after_the_end_of_a_session_only_sent_writes_are_in_doubt(self) -> None:
        self.reconnect()
        later = self.submit("INCR later")
        self.answer("SESSION RESUME 64", "ERR")
        self.assertIsInstance(self.first.error, quorate.InDoubtError)
        self.answer("SESSION OPEN 0", [128, 1])
        self.assertEqual((self.answer("INCR later", 1).session, later.reply, self.sent), ((128, 2, 2), 1, []))

    def test_after_indoubt_the_session_is_resumed_and_the_write_keeps_its_number(self) -> None:
        self.answer("INCR", "INDOUBT")
        self.advance(0.5)
        self.answer("SESSION RESUME 64", 64)
        self.assertEqual((self.answer("INCR", 1).session, self.first.result()), ((64, 1, 1), 1))

    def test_a_refusal_does_not_hide_an_earlier_attempt(self) -> None:
        self.reconnect()
        self.answer("SESSION RESUME 64", 64)
        fresh = self.submit("SET k v")
        self.answer("INCR", "OOM")
        self.answer("SET", "OOM")
        self.assertEqual(
            (type(self.first.error), type(fresh.error)), (quorate.InDoubtError, quorate.RefusedError)
        )

    def test_writes_wait_for_a_place_in_a_full_shard(self) -> None:
        self.reconnect()
        self.answer("SESSION RESUME 64", "ERR")
        impatient, patient = self.submit("INCR a"), self.submit("INCR b")
        for _ in range(10):
            self.answer(
                "SESSION OPEN 0", "ERR cause=sessions_full 16384 client sessions are open, which is the limit"
            )
            self.assertEqual(self.sent, [])
            self.advance(0.5)
        self.channel.expire(impatient)
        self.assertIsInstance(impatient.error, quorate.UnavailableError)
        self.assertIn("16384 client sessions", str(impatient.error))
        self.answer("SESSION OPEN 0", [128, 1])
        self.assertEqual((self.answer("INCR b", 1).session, patient.reply, self.sent), ((128, 2, 2), 1, []))

    def test_another_refusal_of_a_session_ends_the_write_but_not_the_session(self) -> None:
        self.reconnect()
        self.answer("SESSION RESUME 64", "OOM")
        self.assertIsInstance(self.first.error, quorate.InDoubtError)
        write = self.submit("INCR n")
        self.answer("SESSION RESUME 64", "ERR")
        self.answer("SESSION OPEN 0", "ERR no client session IDs are left")
        self.assertEqual((str(write.error), self.sent), ("ERR no client session IDs are left", []))

    def test_a_session_is_closed_only_when_all_its_writes_are_answered(self) -> None:
        self.channel.close_sessions()
        self.answer("INCR", 1)
        self.assertEqual(self.sent, [])
        self.channel.close_sessions()
        self.assertEqual(self.answer("SESSION CLOSE 64", "ERR").session, ())
        self.submit("INCR n")
        self.answer("SESSION OPEN 0", [128, 1])
        self.assertEqual(self.answer("INCR", 2).session, (128, 1, 1))

    def test_writes_wait_while_the_oldest_one_fills_the_window(self) -> None:
        for _ in range(1023):
            self.submit("SET k v")
            self.answer("SET", 1)
        self.submit("SET last v")
        self.assertEqual([sent.line for sent in self.sent], ["INCR n"])
        self.answer("INCR", 1)
        self.assertEqual(self.answer("SET last", 1).session, (64, 1025, 1025))

    def test_a_node_without_a_leader_is_left_although_it_answers(self) -> None:
        for _ in range(8):
            self.answer("INCR", "CLUSTERDOWN")
            self.advance(0.5)
        self.assertEqual(self.hosts, ["a", "b"])
        self.channel.expire(self.first)
        self.assertIsInstance(self.first.error, quorate.UnavailableError)

    def test_a_pause_of_the_client_is_no_silence_of_the_node(self) -> None:
        self.advance(1000)
        self.answer("PING", 1)
        self.advance(1.5)
        self.assertEqual(self.hosts, ["a"])
        self.advance(2.5)
        self.advance(0.5)
        self.assertEqual(self.hosts, ["a", "b"])

    def test_a_consumer_outlasts_a_slow_election_but_not_a_long_one(self) -> None:
        self.submit("FETCH jobs")
        self.answer("FETCH", [])
        for rounds, hosts in (10, ["a"]), (4, ["a", "b"]):
            for _ in range(rounds):
                self.answer("INCR", "CLUSTERDOWN")
                self.advance(0.5)
            self.assertEqual(self.hosts, hosts)

    def test_calls_with_short_time_limits_leave_a_node_that_refuses_them_all(self) -> None:
        self.answer("INCR", 1)
        refusals: list[int | str] = ["CLUSTERDOWN"] * 5
        for replies, hosts in ([*refusals, 1, *refusals], ["a"]), (refusals[:1], ["a", "b"]):
            for reply in replies:
                self.channel.expire(self.submit("GET k"))
                self.advance(0.7)
                self.answer("GET", reply)
            self.submit("TTL k")
            self.advance(0.2)
            self.assertEqual(self.hosts, hosts)

    def test_a_waiting_consumer_outlasts_a_slow_election_but_not_a_long_one(self) -> None:
        self.channel.submit(waiting([b"FETCH", b"jobs"], b"BLOCK", 90))
        self.channel.flush()
        for seconds, hosts in (5.8, ["a"]), (1.4, ["a", "b"]):
            self.play(seconds, {"READY": CUT_OFF}, {"READY": 1})
            self.assertEqual(self.hosts, hosts)

    def test_a_node_is_kept_while_no_other_one_serves(self) -> None:
        for ready in (1, NO_SESSION, CUT_OFF):
            replies = {"INCR": LOST, "SESSION": LOST, "READY": ready}
            self.play(20, replies, replies)
            self.assertEqual(self.hosts, ["a"])

    def test_a_cut_off_node_is_left_while_a_shard_is_lost(self) -> None:
        replies = {"INCR": LOST, "SESSION": LOST, "READY": NO_SESSION}
        self.play(12, replies, replies)
        self.play(2.4, replies | {"READY": CUT_OFF}, replies)
        self.assertEqual(self.hosts, ["a", "b"])

    def test_a_node_is_left_if_only_another_one_reaches_a_shard(self) -> None:
        self.play(4.4, {"INCR": LOST, "SESSION": LOST, "READY": 1}, {"SESSION": [67, 5], "READY": 1})
        self.assertEqual(self.hosts, ["a", "b"])

    def test_a_node_is_kept_if_it_reaches_a_shard_just_after_another_one(self) -> None:
        other = {"SESSION": [67, 5], "READY": 1}
        self.play(2.6, {"INCR": LOST, "READY": 1}, other)
        self.play(1.2, {"INCR": 1, "READY": 1}, other)
        self.answer("SESSION OPEN 3", [131, 5])
        self.answer("SESSION CLOSE 131", 1)
        self.assertEqual(self.hosts, ["a"])

    def test_calls_for_a_lost_shard_leave_room_for_other_calls(self) -> None:
        for _ in range(2000):
            self.submit("GET lost")
        renewal = Request([b"RENEW"], Resend.READ)
        renewal.is_urgent = True
        self.channel.submit(renewal)
        self.channel.flush()
        self.assertTrue(renewal.is_sent)
        self.play(3, {"GET": LOST, "RENEW": 1, "READY": 1, "SESSION": LOST}, {"READY": 1, "SESSION": LOST})
        for _ in range(20):
            self.advance(0.05)
        self.assertTrue(self.submit("TTL healthy").is_sent)

    def test_a_renewal_may_wait_behind_a_long_download(self) -> None:
        renewal = request_for([b"RENEW", b"lock"])
        renewal.is_urgent, renewal.on_done = True, lambda _: None
        self.channel.submit(renewal)
        self.receiver.wire_received(struct.pack("<BBBBIQ8x", 0xB5, 1, 2, 0, 1 << 20, 1))
        for _ in range(16):
            self.advance(0.5)
            self.receiver.wire_received(bytes(60_000))
        self.assertEqual(self.hosts, ["a"])
