"""Workers announce themselves to the cluster. tests/libraries/apps has the scenarios for apps."""

import os
import socket
import threading

from nodes import PATIENCE, fields, poll

from .support import NodeTest


class PresenceTest(NodeTest):
    def slots(self):
        _, rows = self.cluster.call("QWORKERS", "CURSOR", 0, "MATCH", self.name)
        return {row["worker"]: row["slots"] for row in map(fields, rows) if row["slots"]}

    def test_two_workers_of_a_client_have_their_own_slots_until_they_stop(self):
        me, gate = f"{socket.gethostname()}:{os.getpid()}", threading.Event()
        self.q.call("GROUPADD", self.name, "audit")
        self.q.publish(self.name, "")
        first = self.q.worker(self.name, group="audit")(lambda _: gate.wait(PATIENCE))
        second = self.q.worker(self.name, concurrency=3)(lambda _: None)
        first_run = self.start_worker(first)
        poll("the first worker", lambda: self.slots() == {me: 1})
        self.start_worker(second)
        poll("both workers", lambda: self.slots() == {me: 1, f"{me}#2": 3})
        first.stop()
        poll("the second worker", lambda: self.slots() == {f"{me}#2": 3})
        gate.set()
        second.stop()
        poll("no worker", lambda: not self.slots())
        first_run.result(PATIENCE)
        self.start_worker(self.q.worker(self.name, concurrency=2)(lambda _: None))
        poll("the first name", lambda: self.slots() == {me: 2})
