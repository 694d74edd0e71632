"""Listing and following a prefix."""

import asyncio
import contextlib
import os
import signal
import unittest
from collections.abc import Iterator

import quorate
from nodes import PATIENCE, Cluster, poll
from quorate import PrefixView

from .support import NodeTest, in_thread, server, shared_node


def next_view(views: Iterator[PrefixView]) -> PrefixView:
    return in_thread(lambda: next(views)).result(PATIENCE)


class PrefixTest(NodeTest):
    def test_a_listing_is_sorted_and_has_only_the_strings_of_its_prefix_and_database(self) -> None:
        values = {f"{self.name}/[{os.urandom(4).hex()}": os.urandom(size) for size in range(50)}
        self.q.set_many(values | {f"{self.name}/other": 1})
        self.q.set_fields(f"{self.name}/[hash", {"a": 1})
        self.assertEqual(list(self.q.get_prefix(f"{self.name}/[").items()), sorted(values.items()))
        self.assertEqual(self.connect(f"{self.url}/3").get_prefix(self.name), {})
        self.assertLessEqual(values.items(), self.q.get_prefix(self.name.encode()).items())

    def test_each_view_has_the_state_and_its_differences_and_stays_as_it_is(self) -> None:
        a, b, c = (f"{self.name}/{end}" for end in "abc")
        views = self.q.follow_prefix(self.name)
        seen = [next_view(views)]
        self.q.set_many({b: 1, c: ""})
        seen.append(next_view(views))
        self.q.commit(quorate.Transaction().set(a, 2).set(b, 1).delete(c))
        seen.append(next_view(views))
        self.q.expire(a, 0.01)
        seen.append(next_view(views))
        expected = [
            PrefixView({}, {}, []),
            PrefixView({b: b"1", c: b""}, {b: b"1", c: b""}, []),
            PrefixView({a: b"2", b: b"1"}, {a: b"2"}, [c]),
            PrefixView({b: b"1"}, {}, [a]),
        ]
        self.assertEqual(seen, expected)
        self.assertEqual(list(seen[2].values), [a, b])

    def test_a_caller_may_change_its_view(self) -> None:
        self.q.set(self.name, 1)
        views = self.q.follow_prefix(self.name)
        first = next_view(views)
        first.values.clear()
        self.assertEqual(first.changed.pop(self.name), b"1")
        self.q.set(self.name + "2", 2)
        self.assertEqual(len(next_view(views).values), 2)

    def test_the_same_value_or_a_new_ttl_is_no_change(self) -> None:
        self.q.set(self.name, 1, ttl=600)
        views = self.q.follow_prefix(self.name, wait=0.2)
        next_view(views)
        self.q.set(self.name, 2)
        self.q.set(self.name, 1)
        self.q.expire(self.name, 900)
        self.assertEqual(list(views), [])

    def test_names_that_are_not_utf8_stay_apart(self) -> None:
        names = [self.name.encode() + end for end in (b"\x80", "é".encode(), b"\xfe", b"\xff")]
        views = self.q.follow_prefix(self.name)
        next_view(views)
        self.q.set_many({name: name for name in names})
        for values in self.q.get_prefix(self.name), next_view(views).values:
            self.assertEqual([name.encode(errors="surrogateescape") for name in values], names)
        self.q.delete(names[2])
        view = next_view(views)
        self.assertEqual((view.deleted, len(view.values)), ([self.name + "\udcfe"], 3))

    def test_a_pattern_is_refused(self) -> None:
        for call in self.q.follow, self.q.follow_hash:
            self.assertRaisesRegex(quorate.UsageError, r"follow_prefix\('config/'\)", call, "config/*")
        for call in self.q.get_prefix, self.q.follow_prefix:
            self.assertRaisesRegex(quorate.UsageError, "pass 'config/'", call, "config/*")

    def test_a_prefix_that_grows_too_large_ends_its_follower(self) -> None:
        views, names = self.q.follow_prefix(self.name), [f"{self.name}/{number}" for number in range(3)]
        next_view(views)
        self.addCleanup(self.q.delete, *names)
        for name in names:
            self.q.set(name, bytes(6 << 20))
        self.assertRaises(quorate.TooLargeError, next_view, views)
        self.assertRaises(quorate.TooLargeError, self.q.get_prefix, self.name)

    def test_a_user_needs_the_right_to_the_whole_prefix(self) -> None:
        cluster = shared_node(is_secure=True)
        url = f"quorates://{cluster.add_user('team', 'team/')}localhost:{cluster.nodes[0].port}"
        q = self.connect(url, ca_file=cluster.ca_file)
        views = q.follow_prefix("team/")
        self.assertEqual(next_view(views).values, {})
        q.set("team/a", 1)
        self.assertEqual(next_view(views).changed, {"team/a": b"1"})
        for prefix in "team", "":
            self.assertRaises(quorate.AuthError, q.get_prefix, prefix)
            self.assertRaises(quorate.AuthError, next_view, q.follow_prefix(prefix))

    def test_a_follower_of_four_shards_reaches_the_state_through_kills_of_the_leader(self) -> None:
        cluster = Cluster(server(), shards=4)
        self.addCleanup(cluster.close)
        leader = cluster.leader()
        nodes = sorted(cluster.nodes, key=lambda node: node is not leader)
        url = "quorate://" + ",".join(node.address for node in nodes)
        views, q = self.connect(url).follow_prefix("c/"), self.connect(url)
        state: dict[str, bytes] = {}
        copy: dict[str, bytes] = {}

        def follow_until(last: str) -> PrefixView:
            for view in views:
                self.assertTrue(all(copy.get(name) != value for name, value in view.changed.items()))
                copy.update(view.changed)
                for name in view.deleted:
                    del copy[name]
                self.assertEqual(list(view.values.items()), sorted(copy.items()))
                if last in copy and copy == state:
                    return view
            raise AssertionError("the follower has ended")

        for round in range(3):
            old = list(state)[::3]
            new = {f"c/{os.urandom(4).hex()}": os.urandom(size) for size in range(30)}
            state = {name: value for name, value in state.items() if name not in old} | new
            following = in_thread(lambda new=new: follow_until(next(iter(new))))
            q.delete(*old)
            if round:
                leader = cluster.leader()
                leader.signal(signal.SIGKILL)
            q.set_many(new)
            self.assertEqual(following.result(PATIENCE).values, q.get_prefix("c/"))
            if round:
                leader.start()
                cluster.wait_until_ready()


class AsyncPrefixTest(NodeTest, unittest.IsolatedAsyncioTestCase):
    async def test_a_cancelled_follower_leaves_no_request_waiting(self) -> None:
        def wait_for_blocked(count: int) -> None:
            line = f"blocked_clients:{count}\r\n"
            poll(line, lambda: line in cluster.call("INFO", "clients"))

        cluster = Cluster(server(), size=1)
        self.addCleanup(cluster.close)
        async with quorate.AsyncClient(f"quorate://{cluster.nodes[0].address}") as q:
            await q.set("a", 1)
            views = q.follow_prefix("")
            self.assertEqual((await anext(views)).values, await q.get_prefix(""))
            waiting = asyncio.ensure_future(anext(views))
            await asyncio.to_thread(wait_for_blocked, 1)
            waiting.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await waiting
            # The wait itself would end after 30 s.
            await asyncio.wait_for(asyncio.to_thread(wait_for_blocked, 0), 20)
