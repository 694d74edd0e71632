"""Programs that never import `quorate`, such as Airflow and Flower, use the documented URLs."""

import subprocess
import sys
import tempfile
import unittest

from nodes import PATIENCE, clean_environment, free_port

from ..support import shared_node
from .support import PACKAGE, Worker, write_metadata

CALLER = """
import sys, celery
app = celery.Celery(broker=sys.argv[1], backend=sys.argv[1])
print(app.send_task("celery.accumulate", (7,), {"index": 0}).get(60))
"""


class PluginTest(unittest.TestCase):
    def setUp(self):
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.directory = directory.name
        write_metadata(self.directory)

    def python(self, *arguments):
        outcome = subprocess.run(
            [sys.executable, "-B", *arguments],
            cwd=self.directory,
            env=clean_environment() | {"PYTHONPATH": str(PACKAGE)},
            capture_output=True,
            text=True,
            timeout=2 * PATIENCE,
        )
        self.assertEqual(outcome.returncode, 0, outcome.stdout + outcome.stderr)
        return outcome.stdout

    def test_a_worker_a_caller_and_inspect_need_only_the_url(self):
        cluster = shared_node(is_secure=True)
        nodes = f"localhost:{free_port()},localhost:{cluster.nodes[0].port}"
        login = cluster.add_user("plugin", "plugin:")
        cluster.call("ACL", "SETUSER", "plugin", "&plugin:*")
        url = f"quorates://{login}{nodes}?prefix=plugin:&ca_file={cluster.ca_file}"
        arguments = ["-b", url, "--result-backend", url, "worker", "--concurrency=1"]
        worker = Worker("plugin", arguments, {}, self.directory)
        self.addCleanup(worker.close)
        worker.wait_for_log("ready.")
        self.assertEqual(self.python("-c", CALLER, url), "7\n")
        ping = ["inspect", "ping", f"--destination={worker.name}", f"--timeout={PATIENCE}"]
        self.assertIn("pong", self.python("-m", "celery", "-b", url, *ping))

    def test_the_broker_and_the_backend_are_found_without_each_other(self):
        url = f"quorate://{shared_node().nodes[0].address}?prefix=alone:"
        self.python("-c", f"import celery; celery.Celery(broker={url!r}).connection().connect()")
        program = f"import celery; print(celery.Celery(backend={url!r}).AsyncResult('any').state)"
        self.assertEqual(self.python("-c", program), "PENDING\n")

    def test_other_users_of_kombu_get_neither_celery_nor_a_serializer(self):
        program = """
import sys, kombu.transport.virtual
from kombu.serialization import SerializerNotInstalled, dumps
try:
    dumps(1, "quorate")
except SerializerNotInstalled:
    print("quorate.celery_plugin" in sys.modules, "celery" in sys.modules)
"""
        self.assertEqual(self.python("-c", program), "True False\n")
