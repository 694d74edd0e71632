#!/usr/bin/env python3
"""Follows docs/start/tutorial.md as a reader does, with the `quorate-server` and `quorate` in PATH.

The tutorial's ports must be free, and pip must find Pydantic and the library's build backend.
Each terminal is a real shell. Every block of the page must be one of these:

- `python`: a file, with the name that the text before it gives after the word "as".
- `console`: commands after `$ `, with their output. The last one keeps running if the sentence
  before the block says "leave ... running", or if it starts a server. The end of such a command
  stands at the top of a later block: `^C`, or its last output.
- `text`: later output of the command that keeps running.

A block belongs to the terminal that the text has named last. In output, `…` stands for the rest of
a line, or alone for any lines.
"""

import os
import pty
import re
import select
import shutil
import signal
import tempfile
import termios
import time
from contextlib import suppress
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PAGE = (ROOT / "docs/start/tutorial.md").read_text(encoding="utf-8")
PATIENCE_SECONDS = 300
PROMPT = "<prompt>"
# These only read, and show a state that takes a moment to arrive. A reader would ask again.
REPEATABLE = re.compile(r"quorate (status|show|LEADER|HGET)\b")
# What differs between two runs, in lines whose spaces are collapsed.
MASKS = [
    (r"^\d{4,}$", "ID"),
    (r"^\d{4}-\S+Z ", "TIME "),
    (r"\(term \d+\)", "(term N)"),
    (r"^/\S+/quorate-server ", "quorate-server "),
    # Since version 5.3, bash also names the command.
    (r"^Killed .*", "Killed"),
    # Any node can win the first election, and node 2 or 3 the second.
    (r"(:74\d3) yes$", r"\1"),
    (r"[01] (ok, must not stop)$", r"N \1"),
    # Jobs must be left after the kill, and be finished at some rate, without a dead letter.
    (r"^orders [1-9]\d* \d+ 0 \d+ 1 \S+ 0 (?!0 )\S+ \S+ 0$", "orders AT WORK"),
    # A kill can fall between two jobs, and a slow change of the leader can repeat some.
    (r"^(runs of the handler:) 2\d\d$", r"\1 200 OR MORE"),
]


def masked(text):
    lines = [" ".join(line.split()) for line in text.splitlines() if line.strip()]
    for pattern, replacement in MASKS:
        lines = [re.sub(pattern, replacement, line) for line in lines]
    return "".join(f"{line}\n" for line in lines)


def pattern_of(shown):
    lines = masked(shown).splitlines(keepends=True)
    return "".join(r"(.*\n)*" if line == "…\n" else re.escape(line).replace("…", ".*") for line in lines)


class Terminal:
    def __init__(self, directory, environment):
        self.pid, self.device = pty.fork()
        if self.pid == 0:
            try:
                # A script that runs in the background ignores Ctrl-C, and its children inherit that.
                signal.signal(signal.SIGINT, signal.SIG_DFL)
                modes = termios.tcgetattr(0)
                modes[3] &= ~termios.ECHO
                termios.tcsetattr(0, termios.TCSANOW, modes)
                os.chdir(directory)
                os.execvpe("bash", ["bash", "--norc", "--noediting", "-i"], environment)
            finally:
                os._exit(127)
        self.unread = b""
        self.is_busy = False
        self.read_to_prompt()

    def text(self):
        return re.sub(r"\x1b\[[\d;]*m", "", self.unread.decode(errors="replace"))

    def read_until(self, is_there, what):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not is_there():
            is_readable = select.select([self.device], [], [], max(0, deadline - time.monotonic()))[0]
            assert is_readable, f"waited in vain for:\n{what}\nThe terminal shows:\n{self.text()}"
            self.unread += os.read(self.device, 65536)

    def read_to_prompt(self):
        """Returns the output and the exit code of the command."""
        self.read_until(lambda: re.search(rf"{PROMPT}\d+ $", self.text()), "the prompt")
        output, _, code = self.text().rpartition(PROMPT)
        self.unread, self.is_busy = b"", False
        return output, int(code)

    def start(self, command):
        assert not self.is_busy, f"another command still runs in the terminal of: {command}"
        os.write(self.device, f"{command}\n".encode())
        self.is_busy = True

    def run(self, command, shown):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            self.start(command)
            output, code = self.read_to_prompt()
            if re.fullmatch(pattern_of(shown), masked(output)):
                shows_error = any(line.startswith("quorate: ") for line in shown.splitlines())
                assert (code != 0) == shows_error, f"{command} exits with {code}"
                print(output.replace("\r", ""), end="")
                return
            may_repeat = REPEATABLE.match(command) and time.monotonic() < deadline
            assert may_repeat, f"$ {command}\nThe page shows:\n{shown}\nThe terminal shows:\n{output}"
            time.sleep(0.2)

    def expect(self, shown):
        """Waits for output of the command that keeps running."""
        pattern = re.compile(f"^{pattern_of(shown)}", re.MULTILINE)
        self.read_until(lambda: PROMPT in self.text() or pattern.search(masked(self.text())), shown)
        assert PROMPT not in self.text(), f"the command has ended:\n{self.text()}"
        self.unread = b""

    def interrupt(self):
        assert self.is_busy, "no command runs in the terminal of this Ctrl-C"
        os.write(self.device, b"\x03")
        output, code = self.read_to_prompt()
        assert code == 0, f"the exit code after Ctrl-C is {code}:\n{output}"

    def close(self):
        with suppress(OSError):
            os.killpg(os.tcgetpgrp(self.device) or self.pid, signal.SIGKILL)
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        os.close(self.device)


def type_block(terminal, block, prose):
    before, *steps = re.split(r"^\$ ", block.replace("\\\n", ""), flags=re.MULTILINE)
    if before == "^C\n":
        terminal.interrupt()
    elif before:
        output, _ = terminal.read_to_prompt()
        assert re.fullmatch(pattern_of(before), masked(output)), f"expected {before}, but got:\n{output}"
    for number, step in enumerate(steps, 1):
        command, _, shown = step.partition("\n")
        print(f"$ {command}", flush=True)
        stays = re.search(r"leave \w+ running:\s*$", prose) or command.startswith("quorate-server ")
        if stays and number == len(steps):
            terminal.start(command)
            terminal.expect(shown)
        else:
            terminal.run(command, shown)


def follow(home, terminals):
    clone = home / "clone"
    shutil.copytree(ROOT / "client/python", clone / "client/python", ignore=shutil.ignore_patterns(".*"))
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "PYTHON"))}
    environment |= {
        "HOME": str(home),
        "PS1": f"{PROMPT}$? ",
        "TERM": "dumb",
        "VIRTUAL_ENV_DISABLE_PROMPT": "1",
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    }
    for name in "123":
        terminals[name] = Terminal(clone if name == "1" else home, environment)
    blocks = re.findall(r"(.*?)^```(\w*)\n(.*?)^```\n", PAGE, re.DOTALL | re.MULTILINE)
    assert 0 < 2 * len(blocks) == len(re.findall("```|~~~", PAGE)), "the page has a block of an unknown form"
    terminal = None
    for prose, language, block in blocks:
        for name in re.findall(r"[Tt]erminal\s(\d)", prose):
            terminal = terminals[name]
        if language == "python":
            (name,) = re.findall(r"\bas\s`(\w+\.py)`", prose)
            (home / "quorate-tutorial" / name).write_text(block, encoding="utf-8")
        elif language == "console":
            type_block(terminal, block, prose)
        elif language == "text":
            terminal.expect(block)
        else:
            raise AssertionError(f"this block is not run:\n{block}")
    for name in re.search(r"Ctrl-C in terminals (\d) and (\d)", PAGE).groups():
        terminals[name].interrupt()
    assert not any(terminal.is_busy for terminal in terminals.values()), "a command still runs"


def main():
    terminals = {}
    with tempfile.TemporaryDirectory() as home:
        try:
            follow(Path(home), terminals)
        finally:
            for terminal in terminals.values():
                terminal.close()


main()
