"""Runs the examples on a page of the manual.

A section of a page can have three kinds of blocks, and a test must use each:

- `python` blocks, which together are its example;
- the output of this example: a `text` block after a line that ends with "prints:";
- a dialogue with a node: a `text` block whose commands begin with `> `, or with a name and `> `.
"""

import re
import socket
from pathlib import Path

import quorate
from nodes import PATIENCE, Cluster, poll

from .support import NodeTest, in_thread, server

ROOT = Path(__file__).parents[3]


def blocks_by_heading(text, pattern):
    sections = {section.partition("\n")[0]: section for section in text.split("\n## ")}
    found = {heading: re.findall(pattern, section, re.DOTALL) for heading, section in sections.items()}
    return {heading: blocks for heading, blocks in found.items() if blocks}


class PageTest(NodeTest):
    """Each test has a cluster of its own, and must use all blocks of its page."""

    def open(self, page, nodes=1):
        self.start_cluster(nodes)
        self.text = (ROOT / page).read_text()
        examples = blocks_by_heading(self.text, r"```python\n(.*?)```")
        self.examples = {heading: "\n".join(blocks) for heading, blocks in examples.items()}
        self.outputs = blocks_by_heading(self.text, r"prints:\n\n```text\n(.*?)```")
        self.dialogues = blocks_by_heading(self.text, r"```text\n(\w*> .*?)```")
        self.printed = []
        self.addCleanup(lambda: self.assertEqual(list(self.examples), [], "no test runs these examples"))
        self.addCleanup(lambda: self.assertEqual(list(self.outputs), [], "no test compares these outputs"))
        self.addCleanup(lambda: self.assertEqual(list(self.dialogues), [], "no test has these dialogues"))

    def start_cluster(self, nodes=1):
        self.cluster = Cluster(server(), size=nodes)
        self.addCleanup(self.cluster.close)
        self.url = f"quorate://{self.cluster.nodes[0].address}"
        self.q = self.connect(self.url, strict=True)

    def setUp(self):
        self.name = self.id()

    def start(self, heading, **functions):
        """Runs an example in a thread. Returns its variables and its outcome."""
        printed = self.printed = []
        names = {"q": self.q, "quorate": quorate, "print": lambda *values: printed.append(values)} | functions
        source = re.sub(r'quorate://127[^"]+', self.url, self.examples.pop(heading))
        # Only the main thread may set a handler.
        source = re.sub(r"signal\.signal\(.*", "", source)
        self.addCleanup(lambda: names["q"].close())
        return names, in_thread(lambda: exec(source, names))

    def compare_output(self, heading):
        """Compares what the last example has printed with the page, if that shows it."""
        if shown := self.outputs.pop(heading, None):
            printed = [" ".join(map(str, values)) for values in self.printed]
            self.assertEqual(printed, "".join(shown).splitlines())

    def execute(self, heading, **functions):
        names, outcome = self.start(heading, **functions)
        outcome.result(PATIENCE)
        self.compare_output(heading)
        return names

    def work(self, heading, is_done, **functions):
        """Runs an example that defines a worker, and this worker until `is_done`."""
        runs_itself = "\nworker.run()" in self.examples[heading]
        names, outcome = self.start(heading, **functions)
        if not runs_itself:
            outcome.result(PATIENCE)
            outcome = in_thread(names["worker"].run)
        poll(heading, lambda: outcome.done() or is_done())
        self.assertFalse(outcome.done() and (outcome.exception() or "the worker has ended"))
        names["worker"].stop()
        outcome.result(PATIENCE)
        self.compare_output(heading)

    def converse(self, heading):
        """Types the commands of a dialogue, and compares the replies. `…` stands for any text."""
        streams, ids = {}, {}

        def with_real_ids(text):
            return re.sub(r"\d+", lambda number: ids.get(number[0], number[0]), text)

        def send(name, command):
            if name not in streams:
                with socket.create_connection(("127.0.0.1", self.cluster.nodes[0].port), PATIENCE) as node:
                    streams[name] = node.makefile("rw", encoding="utf-8")
                self.addCleanup(streams[name].close)
            print(with_real_ids(command), file=streams[name], flush=True)

        for turn in re.split(r"(?m)^(?=\w*> )", "".join(self.dialogues.pop(heading)))[1:]:
            typed, *replies = turn.splitlines()
            name, _, command = typed.partition("> ")
            send(name, command)
            for shown in replies:
                reply = streams[name].readline().rstrip("\n")
                if command.startswith("PUB ") and shown.isdigit():
                    ids[shown] = str(int(reply))
                self.assertRegex(reply, f"^{re.escape(with_real_ids(shown)).replace('…', '.*')}$", typed)
        for name, stream in streams.items():
            send(name, "PING")
            self.assertEqual(stream.readline(), "+PONG\n", "a reply is longer than the page shows")

    def holders(self, lock):
        return self.q.call("LOCKINFO", lock)["holders"]

    def bodies(self, topic):
        messages = self.q.fetch(topic, count=10)
        self.q.ack(*messages)
        return [message.body.decode() for message in messages]
