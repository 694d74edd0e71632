"""The cluster's list of workers, in which an app announces itself with QSERVE."""

import os
import socket

from nodes import fields, poll
from proxy import RecordingProxy, RefusingProxy

from .process import AppProcess
from .stage import Stage


class Presence(Stage):
    def start_full(self, busy: str, *others: str, **plan: object) -> AppProcess:
        """Both slots run jobs of `busy`, and no FETCH waits."""
        app = self.start_idle(busy, *others, concurrency=2, **plan)
        self.submit(busy, "gate go", count=2)
        app.wait_for("began", 2)
        for topic in busy, *others:
            self.until(topic, waiting=0)
        self.until_served(busy, *others)
        return app

    def consumers(self, topic: str) -> int:
        return sum(fields(group)["consumers"] for group in self.count(topic, "groups") or [])

    def test_a_full_app_is_listed_with_its_jobs(self) -> None:
        busy, *others = topics = self.topics(5)
        app = self.start_full(busy, *others)
        rows, name = self.rows(), f"{socket.gethostname()}:{app.process.pid}"
        self.assertEqual({(row["worker"], row["slots"]) for row in rows}, {(name, 2)})
        self.assertEqual(len({row["client"] for row in rows}), 1)
        self.assertEqual(sum(row["leased"] for row in rows), 2)
        self.assertEqual([fields(job)["topic"] for row in rows for job in row["jobs"]], [busy] * 2)
        self.assertEqual([self.consumers(topic) for topic in topics], [1] * 5)
        self.assertEqual(app.events("log"), [])

    def test_an_app_with_schedules_is_one_worker(self) -> None:
        topics = sorted(self.topics(1) + self.topics(1, "{one}"))
        self.start_idle(*({"topic": topic, "every_ms": 3_600_000} for topic in topics))
        self.until_served(*topics)
        poll(
            "both schedules", lambda: sum(":ticks:" in it for row in self.rows() for it in row["topics"]) == 2
        )
        workers = self.cluster.show("workers", self.cluster.nodes[0], self.login)
        self.assertEqual([worker["topics"] for worker in workers], [topics])

    def test_a_listed_app_sends_nothing_while_it_is_idle(self) -> None:
        proxy, topics = self.use_proxy(RecordingProxy), self.topics(3)
        self.start_idle(*topics)
        self.until_served(*topics)
        earlier = len(proxy.requests)
        self.let_time_pass(3500)
        self.assertEqual([it for it in proxy.requests[earlier:] if it not in (["PING"], ["READY"])], [])

    def test_a_killed_app_leaves_the_list_as_its_jobs_return(self) -> None:
        busy, other = self.topics(2, "{one}")
        self.start_full(busy, other).kill()
        self.until(busy, unacknowledged=0)
        self.assertEqual((self.rows(), self.consumers(other)), ([], 0))

    def test_a_stopping_app_offers_no_slots_during_its_grace(self) -> None:
        busy, other = self.topics(2)
        app = self.start_full(busy, other, grace_ms=600_000)
        app.process.terminate()
        self.until_served()
        self.assertEqual([(row["slots"], row["leased"]) for row in self.rows()], [(None, 2)])
        self.assertEqual(self.consumers(other), 0)
        app.send("open go")
        self.assertIsNone(app.exit_error())
        poll("an empty list", lambda: not self.rows())

    def test_a_full_app_is_listed_again_after_a_reconnect(self) -> None:
        busy, other = self.topics(2)
        # Its handlers keep their slots, and no renewal makes it connect.
        app = self.start_idle({"topic": busy, "lease_ms": 600_000}, other)
        self.submit(busy, "gate go")
        app.wait_for("began")
        self.until(other, waiting=0)
        self.until_served(busy, other)
        former = self.rows()[0]["client"]
        self.cluster.call("QPAUSE", busy)
        self.cluster.call("CLIENT", "KILL", "ID", former)
        poll("the end of the connection", lambda: all(row["client"] != former for row in self.rows()))
        self.until_served(busy, other)

    def test_an_app_is_listed_without_the_right_to_qserve(self) -> None:
        topics, password = self.topics(2), os.urandom(16).hex()
        commands = ["+fetch", "+ack", "+nack", "+extend", "+qinfo", "+qhistory", "+qset"]
        patterns = [f"~{topic}*" for topic in topics]
        self.cluster.call("ACL", "SETUSER", f"{self.user}-narrow", "on", f">{password}", *patterns, *commands)
        self.login = f"{self.user}-narrow:{password}@"
        app = self.start_idle(*topics)
        self.until_served(*topics)
        self.assertEqual(app.events("log"), [])

    def test_many_tasks_are_announced_once(self) -> None:
        proxy, topics = self.use_proxy(RecordingProxy), self.topics(200)
        app = self.start_idle(*topics)
        self.until_done_with_a_job(topics[-1])
        self.until_served(*topics)
        app.process.terminate()
        self.assertEqual((app.exit_error(), app.events("log")), (None, []))
        announced = [it[1] for it in proxy.requests if it[:1] == ["QSERVE"] and it[3] != "0"]
        self.assertEqual(sorted(announced), sorted(topics))

    def until_done_with_a_job(self, topic: str) -> None:
        self.submit(topic, "pass")
        self.until_done(topic)

    def test_a_lasting_refusal_is_tried_once_on_each_connection(self) -> None:
        proxy, topics = self.use_proxy(RefusingProxy, "QSERVE", "ERR", "a refusal that lasts"), self.topics(5)
        app = self.start_idle(*topics)
        self.until_done_with_a_job(topics[0])
        self.let_time_pass(1500)
        self.assertEqual((proxy.refusals, self.served(), app.events("log")), (1, [], []))
        proxy.is_refusing = False
        self.cluster.call("CLIENT", "KILL", "USER", self.user)
        self.until_served(*topics)

    def check_passing_refusal(self, code: str, text: str, cause: str) -> None:
        proxy, topics = self.use_proxy(RefusingProxy, "QSERVE", code, text, cause), self.topics(3)
        app = self.start_idle(*topics, concurrency=2)
        self.submit(topics[0], "gate go")
        self.until_done_with_a_job(topics[1])
        connections = proxy.connections
        # The fourth round comes after 7 s, when a client has lost its patience with a node.
        self.let_time_pass(7500)
        self.assertLessEqual(proxy.refusals, 5 * len(topics))
        proxy.is_refusing = False
        self.until_served(*topics)
        self.assertEqual(proxy.connections, connections)
        app.send("open go")
        self.until_done(*topics)
        self.assertEqual((len(app.events("began")), app.events("log")), (2, []))

    def test_a_shard_without_a_leader_delays_only_the_announcement(self) -> None:
        self.check_passing_refusal("CLUSTERDOWN", "shard 1 has no leader", "no_leader")

    def test_a_full_node_delays_only_the_announcement(self) -> None:
        self.check_passing_refusal("OOM", "the memory of this node is full", "memory_full")
