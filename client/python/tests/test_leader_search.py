"""Which address a client dials, and when, with scripted nodes and times."""

import heapq
import itertools
import struct
import unittest
from unittest import mock
from zlib import crc32

from quorate._errors import UnavailableError
from quorate._protocol.connection import Connection
from quorate._protocol.ports import Alarm
from quorate._protocol.url import parse_url


def text(word):
    return struct.pack("<BI", 3, len(word)) + word.encode()


def frame(correlation, body):
    header = struct.pack("<BBBBIQ4x", 0xB5, 1, 2, 0, len(body), correlation)
    return header + struct.pack("<I", crc32(header + bytes(4) + body)) + body


class Wire:
    """Its host is a role and round trips in ms, which repeat: `leader_1_9`."""

    backlog = 0

    def __init__(self, network, host, receiver):
        self.network, self.receiver, self.is_closed = network, receiver, False
        self.role, *times = host.split("_")
        self.times = itertools.cycle(float(time) / 1000 for time in times)
        if self.role == "dead":
            self.later(lambda: receiver.wire_failed(UnavailableError("refused")))
        elif self.role != "silent":
            self.later(receiver.wire_opened)

    def later(self, event):
        self.network.at(self.network.now + next(self.times), lambda: self.is_closed or event())

    def write(self, data):
        body = b"\1\0"
        if (b"STATUS" in data or b"SHARDS" in data) and self.role == "forbidden":
            body = struct.pack("<BBI", 4, 14, 0)
        elif b"SHARDS" in data:
            body = struct.pack("<BI", 5, self.network.shards) + text("a shard") * self.network.shards
        elif b"STATUS" in data:
            body = struct.pack("<BI", 6, 1) + text("role") + text(self.role)
        replies = b""
        while data:
            length, correlation = struct.unpack_from("<4xIQ", data)
            replies, data = replies + frame(correlation, body), data[24 + length :]
        self.later(lambda: self.receiver.wire_received(replies))

    def close(self):
        self.is_closed = True

    discard_unsent = close


class Network:
    def __init__(self, hosts, shards):
        self.shards = shards
        self.now, self.events, self.order = 0.0, [], itertools.count()
        self.wires, self.dialed = [], None
        url = parse_url(f"quorate://app:word@{hosts}")
        self.connection = Connection(url, self, mock.Mock())

    def at(self, time, event):
        heapq.heappush(self.events, (time, next(self.order), event))

    def alarm(self, callback):
        return Alarm(callback, lambda alarm: self.at(alarm.when, alarm.fire))

    def dial(self, address, turn, receiver):
        if receiver is self.connection:
            self.dialed = address.host
        self.wires.append(Wire(self, address.host, receiver))
        return self.wires[-1]

    def run_until(self, condition):
        while not condition():
            self.now, _, event = heapq.heappop(self.events)
            event()


class LeaderSearchTest(unittest.TestCase):
    def connect(self, hosts, shards=1):
        network = Network(hosts, shards)
        for module in ("connection", "leader_search"):
            patch = mock.patch(f"quorate._protocol.{module}.clock", lambda: network.now)
            patch.start()
            self.addCleanup(patch.stop)
        network.connection.open()
        network.run_until(lambda: network.dialed)
        return network

    def reconnect(self, network):
        network.run_until(lambda: network.connection.is_ready)
        network.dialed = None
        network.connection.wire_failed(UnavailableError("no reply"))
        network.run_until(lambda: network.dialed)

    def test_the_first_connection_goes_to_a_leader_that_is_near(self):
        for hosts, dialed, within in [
            ("follower_0.1,follower_0.1,leader_0.9", "leader_0.9", 0.02),
            ("follower_0.1,leader_9_9_9_0.2", "leader_9_9_9_0.2", 0.1),
            ("follower_10,leader_10.5", "leader_10.5", 0.2),
            ("follower_0.1,leader_1.5", "follower_0.1", 0.02),
            ("follower_0.1,leader_200", "follower_0.1", 0.3),
            ("follower_0.1,candidate_0.1", "follower_0.1", 0.01),
            ("forbidden_0.1,forbidden_0.2", "forbidden_0.1", 0.01),
            ("follower_0.1,silent,leader_0.1", "leader_0.1", 0.01),
            ("silent,follower_0.1,leader_0.1", "leader_0.1", 0.3),
            ("dead_0.1,follower_0.1,leader_0.1", "leader_0.1", 0.01),
            ("dead_0.1,follower_0.1,leader_5", "dead_0.1", 0.1),
        ]:
            with self.subTest(hosts):
                network = self.connect(hosts)
                self.assertEqual(network.dialed, dialed)
                self.assertLessEqual(network.now, within)
                self.assertTrue(all(wire.is_closed for wire in network.wires[:-1]))

    def test_the_option_and_the_number_of_shards_decide_whether_the_leader_is_preferred(self):
        for option, shards, dialed in [
            ("", 1, "leader_0.1"),
            ("", 2, "follower_0.1"),
            ("?prefer=leader", 2, "leader_0.1"),
            ("?prefer=first", 1, "follower_0.1"),
        ]:
            with self.subTest(option=option, shards=shards):
                network = self.connect(f"follower_0.1,silent,leader_0.1{option}", shards)
                self.assertEqual(network.dialed, dialed)
                self.assertLessEqual(network.now, 0.01)

    def test_one_address_and_the_option_first_need_no_probe(self):
        for hosts in ["follower_0.1", "follower_0.1,leader_0.1?prefer=first"]:
            self.assertEqual(len(self.connect(hosts).wires), 1)

    def test_a_client_probes_only_once_without_the_right_or_with_several_shards(self):
        for role, shards in [("forbidden", 1), ("follower", 2)]:
            with self.subTest(role):
                network = self.connect(f"{role}_0.1,{role}_0.2,{role}_0.3", shards)
                self.reconnect(network)
                self.assertEqual(len(network.wires), 3 + 2)

    def test_the_next_connection_avoids_a_leader_that_has_failed_the_client(self):
        network = self.connect("follower_0.1,leader_0.1,follower_0.2")
        self.reconnect(network)
        self.assertEqual(network.dialed, "follower_0.2")
