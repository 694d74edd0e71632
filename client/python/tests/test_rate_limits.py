"""`rate_limit`."""

import asyncio
import math
from datetime import timedelta

import quorate
from nodes import poll

from .support import NodeTest, shared_node


class RateLimitTest(NodeTest):
    def test_a_refusal_is_false_and_says_when_to_retry(self) -> None:
        turns = [self.q.rate_limit(self.name, 3, per=timedelta(hours=3)) for _ in range(4)]
        self.assertEqual(turns[:3], [quorate.RateLimitResult(True, rest, 0) for rest in (2, 1, 0)])
        self.assertEqual([bool(turn) for turn in turns], [True, True, True, False])
        self.assertAlmostEqual(turns[3].retry_after, 3600, delta=60)

    def test_the_allowance_returns(self) -> None:
        self.q.rate_limit(self.name, 1, per=0.1)
        poll("an allowed call", lambda: self.q.rate_limit(self.name, 1, per=0.1))

    def test_cost_and_burst(self) -> None:
        turns = [self.q.rate_limit(self.name, 1, per=3600, cost=cost, burst=10) for cost in (6, 6, 4)]
        self.assertEqual(
            [(turn.allowed, turn.remaining) for turn in turns], [(True, 4), (False, 4), (True, 0)]
        )

    def test_a_call_whose_reply_is_lost_counts_once(self) -> None:
        proxy, url = self.proxy()
        q = self.connect(url)
        q.rate_limit(self.name, 10, per=36_000)
        proxy.replies_to_drop = 1
        self.assertEqual([q.rate_limit(self.name, 10, per=36_000).remaining for _ in range(2)], [8, 7])

    def test_concurrent_calls_of_a_user_in_four_shards_are_exact(self) -> None:
        cluster = shared_node(is_secure=True)
        url = f"quorates://{cluster.add_user('api', 'api:')}localhost:{cluster.nodes[0].port}"

        async def count_allowed() -> int:
            async with quorate.AsyncClient(url, ca_file=cluster.ca_file) as q:
                calls = (q.rate_limit(f"api:{number % 8}", 5, per=36_000) for number in range(160))
                return sum(map(bool, await asyncio.gather(*calls)))

        self.assertEqual(asyncio.run(count_allowed()), 40)

    def test_an_argument_without_a_meaning_is_named(self) -> None:
        for name in "limit", "per", "cost", "burst":
            for wrong in 0, -1, math.nan, math.inf, "", True:
                with self.assertRaisesRegex((quorate.UsageError, TypeError), f"^{name} must"):
                    self.q.rate_limit(self.name, **{"limit": 5, "per": 1, name: wrong})
        with self.assertRaisesRegex(quorate.UsageError, "burst of at least 6"):
            self.q.rate_limit(self.name, 5, per=1, cost=6)
        self.assertFalse(self.q.exists(self.name))
