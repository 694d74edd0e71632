"""Locks, elections, membership and observers."""

import asyncio
import math
import threading
import time
import unittest

import quorate
from nodes import PATIENCE, poll
from quorate._observers import changes, leader_state
from quorate._protocol.request import Request

from .support import NodeTest, in_thread


class LocksTest(NodeTest):
    def test_a_waiter_gets_the_lock_after_the_holder_and_fences_it_out(self) -> None:
        first, second = self.q.lock(self.name), self.q.lock(self.name, wait=PATIENCE)
        with first:
            self.assertFalse(self.q.lock(self.name, wait=0).acquire())
            with self.assertRaisesRegex(quorate.LockTimeoutError, "0.05 s"):
                in_thread(self.q.lock(self.name, wait=0.05).__enter__).result(PATIENCE)
            waiting = in_thread(second.acquire)
            self.wait_for_lock(holding=1, waiting=1)
            self.assertTrue(self.q.set(self.name, 1, fence=first))
        self.assertTrue(waiting.result(PATIENCE) and second.token > first.token)
        self.assertEqual((first.lost, second.lost), (True, False))
        with self.assertRaises(quorate.FencedError):
            self.q.set(self.name, 2, fence=first)
        with self.assertRaises(quorate.FencedError):
            self.q.publish(self.name, 2, fence=first)
        with self.assertRaises(quorate.FencedError):
            self.q.commit(quorate.Transaction().set(self.name, 2).fence(first))

    def test_shared_locks_and_semaphores(self) -> None:
        with self.q.lock(self.name, shared=True), self.q.lock(self.name, shared=True):
            self.assertFalse(self.q.lock(self.name, wait=0).acquire())
        granted = [self.q.lock(self.name, slots=2, wait=0).acquire() for _ in range(3)]
        self.assertEqual(granted, [True, True, False])

    def test_a_lock_outlives_its_lease_and_a_long_wait_does_not_shorten_it(self) -> None:
        second = self.q.lock(self.name, ttl=3, wait=PATIENCE)
        with self.q.lock(self.name, ttl=3) as first:
            waiting = in_thread(second.acquire)
            self.wait_for_lock(holding=1, waiting=1)
            poll("a long wait", lambda: self.q.call("LOCKINFO", self.name)["waiters"][0]["waited"] > 3500)
            self.assertFalse(first.wait_lost(0.01))
        self.assertTrue(waiting.result(PATIENCE))
        self.assertFalse(second.lost)

    def test_a_forced_lock_is_reported_long_before_its_renewal(self) -> None:
        with (
            self.assertRaisesRegex(quorate.LockLostError, "LOCKFORCE"),
            self.q.lock(self.name, ttl=3600) as lock,
        ):
            self.cluster.call("LOCKFORCE", self.name)
            self.assertTrue(lock.wait_lost(PATIENCE))

    def test_a_holder_that_is_cut_off_knows_it_before_the_next_one_has_the_lock(self) -> None:
        proxy, url = self.proxy()
        lock = self.connect(url, timeout=2).lock(self.name, ttl=0.5)
        lock.acquire()
        proxy.is_cut = True
        with self.q.lock(self.name):
            self.assertTrue(lock.lost)
        proxy.is_cut = False
        with self.assertRaisesRegex(quorate.LockLostError, "in time"):
            lock.release()

    def test_lost_replies_neither_lose_nor_leak_a_lock(self) -> None:
        proxy, url = self.proxy()
        q = self.connect(url)
        proxy.replies_to_drop = 1
        with q.lock(self.name, wait=0):
            proxy.replies_to_drop = 1
        self.assertEqual(proxy.connections, 3)
        self.assertTrue(self.q.lock(self.name, wait=0).acquire())

    def test_a_cycle_of_owners_is_a_deadlock(self) -> None:
        q, other = self.q, self.name + ":other"
        with q.lock(other) as b:
            with q.lock(self.name) as a:
                waiting = in_thread(q.lock(self.name, owner=b.owner).acquire)
                self.wait_for_lock(holding=1, waiting=1)
                with self.assertRaises(quorate.DeadlockError):
                    q.lock(other, owner=a.owner).acquire()
                with self.assertRaisesRegex(quorate.UsageError, "already"):
                    q.lock(self.name, owner=a.owner).acquire()
                with self.assertRaisesRegex(quorate.UsageError, "in use"):
                    a.acquire()
            self.assertTrue(waiting.result(PATIENCE))

    def test_a_thread_that_is_refused_a_shared_object_leaves_its_holder_alone(self) -> None:
        lock, may_end = self.q.lock(self.name, wait=PATIENCE), threading.Event()

        def hold():
            with lock:
                may_end.wait(PATIENCE)
                return lock.lost

        with self.q.lock(self.name):
            holding = in_thread(hold)
            self.wait_for_lock(holding=1, waiting=1)
            # As `with` does, for a thread that is slow to enter.
            exit_of_refused = lock.__exit__
        poll("the grant", lambda: not lock.lost)
        self.assertFalse(self.q.lock(self.name, wait=0).acquire())
        self.assertRaisesRegex(quorate.UsageError, "in use", lock.__enter__)
        del exit_of_refused
        self.assertRaisesRegex(quorate.UsageError, "in use", lock.__enter__)
        may_end.set()
        self.assertFalse(holding.result(PATIENCE))

    def test_leaders_and_members_show_their_addresses(self) -> None:
        self.assertIsNone(self.q.leader(self.name))
        with self.q.campaign(self.name, "a:1") as lock:
            self.assertFalse(self.q.campaign(self.name, "a:1", wait=0).acquire())
            self.assertEqual(self.q.leader(self.name), quorate.Member("a:1", lock.token))
        with self.q.join(self.name, "b"), self.q.join(self.name, "a"), self.q.join(self.name, "a"):
            self.assertEqual([member.address for member in self.q.members(self.name)], ["b", "a"])

    def test_a_member_that_restarts_is_listed_once_with_its_newest_token(self) -> None:
        old, other, new = (self.q.join(self.name, address) for address in "aba")
        with other, old:
            new.acquire()
            listed = [quorate.Member("b", other.token), quorate.Member("a", new.token)]
            self.assertEqual(self.q.members(self.name), listed)
            new.release()
            self.assertIn(quorate.Member("a", old.token), self.q.members(self.name))

    def test_a_member_that_was_restored_leaves_without_an_error(self) -> None:
        with self.q.join(self.name, "a") as member:
            self.cluster.call("LOCKFORCE", self.name)
            self.assertTrue(member.wait_lost(PATIENCE))
            poll("the restored membership", lambda: self.q.members(self.name))
        poll("the departure", lambda: not self.q.members(self.name))

    def test_members_without_an_address_are_counted(self) -> None:
        with self.q.join(self.name, ""), self.q.join(self.name, ""):
            self.assertEqual(len(self.q.members(self.name)), 2)


class ObserversTest(NodeTest):
    def test_a_follower_sees_the_latest_state_of_a_key_also_after_a_lost_connection(self) -> None:
        proxy, url = self.proxy()
        states = self.connect(url).follow(self.name)
        self.assertEqual(next(states), (None, 0))
        proxy.replies_to_drop = 1
        change = in_thread(lambda: next(states))
        self.q.set(self.name, "a")
        self.assertEqual(change.result(PATIENCE).value, b"a")
        self.q.set(self.name, "b")
        self.q.set(self.name, "c", ttl=3600)
        self.assertEqual(next(states).value, b"c")
        self.q.expire(self.name, 0.05)
        poll("the key is gone", lambda: next(states) == (None, 0))

    def test_following_ends_when_nothing_changes_within_the_wait(self) -> None:
        begun_at = time.monotonic()
        self.assertEqual(list(self.q.follow(self.name, wait=0.1)), [(None, 0)])
        self.assertGreaterEqual(time.monotonic() - begun_at, 0.1)

    def test_observers_follow_an_election_and_the_members(self) -> None:
        leaders, members = self.q.follow_leader(self.name), self.q.follow_members(self.name + ":members")
        self.assertEqual((next(leaders), next(members)), (None, []))
        change = in_thread(lambda: next(leaders))
        with self.q.campaign(self.name, "a") as leader, self.q.join(self.name + ":members", "b") as member:
            self.assertEqual(change.result(PATIENCE), quorate.Member("a", leader.token))
            self.assertEqual(next(members), [quorate.Member("b", member.token)])
        self.assertEqual((next(leaders), next(members)), (None, []))


class ScriptedObserverTest(unittest.TestCase):
    def test_an_observer_outlasts_an_outage_and_skips_what_does_not_concern_it(self) -> None:
        shared = {"owner": b"shop/1f a:1", "mode": b"shared", "token": 5}
        script: list[object] = [
            {"revision": 0, "holders": []},
            quorate.UnavailableError("no node"),
            {"revision": 5, "holders": [shared]},
            {"revision": 6, "holders": [shared | {"mode": b"exclusive", "token": 6}]},
        ]
        sent = []

        async def send(request: Request) -> object:
            request.wait_until = request.wait
            request.begin_attempt(0)
            sent.append(b" ".join(request.words).decode())
            if isinstance(reply := script.pop(0), Exception):
                raise reply
            return reply

        leaders = changes(send, [b"LOCKINFO", b"a"], leader_state, math.inf)

        async def take_two() -> list[object]:
            return [await anext(leaders), await anext(leaders)]

        self.assertEqual(asyncio.run(take_two()), [None, quorate.Member("a:1", 6)])
        self.assertEqual(sent, ["LOCKINFO a", *(f"LOCKINFO a AFTER {n} WAIT 30000" for n in (0, 0, 5))])
