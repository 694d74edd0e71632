"""Results are in the database of the backend's URL. The broker has no database."""

from celery import Celery, chord
from kombu import Connection

import quorate
from nodes import PATIENCE, free_port, poll

from ..support import shared_node
from .support import SiteTest


class DatabaseTest(SiteTest):
    def setUp(self):
        self.url = f"quorate://{shared_node().nodes[0].address}"

    def databases_with(self, pattern):
        def has(database):
            with quorate.connect(self.url, database=database) as client:
                return any(client.scan(pattern))

        return list(filter(has, range(3)))

    def test_a_chord_outlasts_the_clearing_of_another_database(self):
        site = self.site(f"{self.url}/2")
        site.app.set_current()
        site.start_worker("two", "--concurrency=2", "--without-mingle")
        result = chord([site.task("add", 1, 2), site.task("hold", "part")], site.task("echo")).delay()
        self.assertEqual(poll("a part is counted", lambda: self.databases_with(f"{site.prefix}*.count")), [2])
        with quorate.connect(f"{self.url}/1") as cache:
            cache.call("FLUSHDB")
        site.open_gate("part")
        self.assertEqual(result.get(PATIENCE), [3, "part"])
        self.assertEqual(self.databases_with(f"{site.prefix}celery-task-meta-*"), [2])
        self.assertEqual(self.databases_with(f"{site.prefix}celery-exchange-*"), [0])

    def test_any_url_of_a_list_may_name_the_database(self):
        for first, second in (("/1", "/1"), ("/1", ""), ("/", "/1")):
            site = self.site(f"quorate://127.0.0.1:{free_port()}{first};{self.url}{second}")
            site.app.backend.mark_as_done("sent", 3)
            self.assertEqual(self.databases_with(f"{site.prefix}*"), [1])

    def test_a_broker_with_a_database_or_a_virtual_host_needs_a_prefix(self):
        for rest, options in ("/5", {}), ("", {"virtual_host": "staging"}):
            with self.assertRaisesRegex(quorate.UsageError, "share the queues.*prefix="):
                Connection(self.url + rest, **options).connect()
        with self.assertNoLogs("quorate", "WARNING"):
            for rest, options in ("/0", {}), ("/4?prefix=shop:", {}), ("/4", {"global_keyprefix": "shop:"}):
                with Connection(self.url + rest, transport_options=options) as connection:
                    connection.connect()

    def test_a_backend_refuses_to_drop_the_database_or_the_tls_of_redis(self):
        for name, value in ("redis_db", 2), ("redis_backend_use_ssl", {"ssl_cert_reqs": "required"}):
            app = Celery(backend=self.url, set_as_current=False)
            app.conf[name] = value
            with self.assertRaisesRegex(quorate.UsageError, name):
                app.backend.get_state("task")
