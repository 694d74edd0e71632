"""Runs the examples of the README that are whole programs."""

import signal

from nodes import PATIENCE, Cluster, poll

from .support import NodeTest, readme_examples, server


class ReadmeTest(NodeTest):
    def test_the_examples_work(self) -> None:
        self.cluster = Cluster(server(), size=1, shards=4)
        self.addCleanup(self.cluster.close)
        self.url = f"quorate://{self.cluster.nodes[0].address}"
        self.q = self.connect(self.url)
        examples = readme_examples()
        self.assertEqual(len(examples), 2)
        for example in examples:
            self.q.delete("invoice:7")
            emails = self.stored_messages("{images}emails")
            program = self.start_program(example.replace("quorate://127.0.0.1", self.url))
            poll("the job is done", lambda: self.stored_messages("{images}emails") == emails + 1)  # noqa: B023
            program.send_signal(signal.SIGTERM)
            self.assertEqual((program.wait(PATIENCE), self.q.get("invoice:7")), (0, b"paid"))
