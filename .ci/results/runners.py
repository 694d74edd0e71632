"""Runs the tests of each language, and returns an outcome for each test.

A run that fails although none of its tests has failed, or that has no test, gets an outcome of its own.
"""

import json
import os
import re
import shlex
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from xml.etree import ElementTree

from outcomes import Outcome, excerpt

HERE = Path(__file__).resolve().parent
TIME_LIMIT = "35m"
TEST_LIMIT_MINUTES = 25
FILES_AT_ONCE = 4
"""Tests with real nodes mostly wait."""
NEXTEST_SETTINGS = """
[profile.default]
fail-fast = false
status-level = "pass"
slow-timeout = {{ period = "60s", terminate-after = {minutes} }}
junit.path = {path}
"""
FAILURE_LINE = re.compile(r'^ *(FAIL|TIMEOUT|SIG[A-Z]+) \[|\.\.\. (FAIL|ERROR)$|^ *✖ |"Action":"fail"|\bFAILED\b')
"""How nextest, unittest, Node.js, Go and the scripts print a failed test. It decides no result."""
ANNOUNCED_MAX = 10


def _announce(text: str) -> None:
    if descriptor := os.environ.get("GATE_CONSOLE_FD"):
        os.write(int(descriptor), f"!! {os.environ['GATE_STAGE']}: {text.rstrip()}\n".encode(errors="replace"))


def _execute(words: list[str]) -> tuple[int, str]:
    """Returns the exit code and the output of a command. Announces failed tests while it runs."""
    limited = ["timeout", "--foreground", "--verbose", "--kill-after=30s", TIME_LIMIT, *words]
    # A process that a test leaves behind would keep a pipe open.
    with tempfile.NamedTemporaryFile() as log, open(log.name, errors="replace") as reader:
        process = subprocess.Popen(limited, stdout=log, stderr=log)
        while True:
            try:
                status = process.wait(timeout=1)
            except subprocess.TimeoutExpired:
                for line in list(filter(FAILURE_LINE.search, reader.readlines()))[:ANNOUNCED_MAX]:
                    _announce(line.strip()[:300])
            else:
                reader.seek(0)
                return status, reader.read()


def _run(words: list[str], read: Callable[[str], list[Outcome]] | None = None) -> list[Outcome]:
    """`read` gets the output of the command."""
    start = time.monotonic()
    status, output = _execute(words)
    whole = Outcome(shlex.join(words), time.monotonic() - start)
    print(f"$ {whole.name}\n{output}", flush=True)
    outcomes = read(output) if read else []
    if status != 0 and all(outcome.failure is None for outcome in outcomes):
        whole.failure = f"{output}\nThe exit code is {status}."
    elif read and not outcomes:
        whole.failure = f"{output}\nNo test has run."
    if whole.failure or not read:
        outcomes.append(whole)
    for outcome in [outcome for outcome in outcomes if outcome.failure is not None][:ANNOUNCED_MAX]:
        _announce(f"{outcome.name[:140]}\n{excerpt(outcome.failure or '', 30)}")
    return outcomes


def _read_lines(path: Path, alone: Callable[[str], list[str]]) -> list[Outcome]:
    """Reads what unittest_reporter.py and node_reporter.mjs write."""
    rows = map(json.loads, path.read_text().splitlines() if path.exists() else [])
    return [
        Outcome(row["name"], row["seconds"], row["failure"], alone(row["test"]) if row["test"] else []) for row in rows
    ]


def _each(run: Callable[[str], list[Outcome]], files: list[str]) -> list[Outcome]:
    with ThreadPoolExecutor(FILES_AT_ONCE) as threads:
        return [outcome for outcomes in threads.map(run, files) for outcome in outcomes]


def command(words: list[str]) -> list[Outcome]:
    return _run(words)


def nextest(arguments: list[str]) -> list[Outcome]:
    """The arguments are those of `cargo nextest run`."""

    def read(_output: str) -> list[Outcome]:
        outcomes = []
        for case in ElementTree.parse(report).iter("testcase") if report.exists() else []:
            name, failure = case.attrib["name"], None
            if case.find("failure") is not None or case.find("error") is not None:
                failure = f"{case.findtext('system-out', '')}{case.findtext('system-err', '')}"
            alone = [*arguments, "--", "--exact", name]
            outcomes.append(Outcome(name, float(case.attrib["time"]), failure, alone))
        return outcomes

    with tempfile.TemporaryDirectory() as directory:
        report, settings = Path(directory, "junit.xml"), Path(directory, "nextest.toml")
        settings.write_text(NEXTEST_SETTINGS.format(path=json.dumps(str(report)), minutes=TEST_LIMIT_MINUTES))
        return _run(["cargo-nextest", "nextest", "run", f"--config-file={settings}", *arguments], read)


def unittest(arguments: list[str]) -> list[Outcome]:
    """The arguments are an interpreter, and files or names of tests. Each of these gets a process."""
    python, *files = arguments

    def run(file: str) -> list[Outcome]:
        with tempfile.TemporaryDirectory() as directory:
            report = Path(directory, "report")
            words = [python, str(HERE / "unittest_reporter.py"), str(report), file]
            return _run(words, lambda _: _read_lines(report, lambda test: [python, test]))

    return _each(run, files)


def node(arguments: list[str]) -> list[Outcome]:
    """The arguments are options of Node.js and files. Each file gets a process."""
    options = [argument for argument in arguments if argument.startswith("--")]

    def run(file: str) -> list[Outcome]:
        def alone(test: str) -> list[str]:
            return ["--test-name-pattern=^" + re.sub(r"[\\^$.*+?()[\]{}|/]", r"\\\g<0>", test) + "$", file]

        with tempfile.TemporaryDirectory() as directory:
            report = Path(directory, "report")
            reporter = [f"--test-reporter={HERE / 'node_reporter.mjs'}", f"--test-reporter-destination={report}"]
            reporter += ["--test-reporter=spec", "--test-reporter-destination=stdout"]
            return _run(["node", "--test", *reporter, *options, file], lambda _: _read_lines(report, alone))

    return _each(run, [argument for argument in arguments if argument not in options])


def go(arguments: list[str]) -> list[Outcome]:
    """The arguments are options of `go test`, which tests all packages of this directory."""

    def read(output: str) -> list[Outcome]:
        outcomes, texts = [], defaultdict[tuple[str, str], str](str)
        for event in (json.loads(line) for line in output.splitlines() if line.startswith('{"')):
            package, name = event.get("Package", ""), event.get("Test", "")
            test = name.partition("/")[0]
            texts[package, test] += event.get("Output", "")
            if event["Action"] == "output" and event["Output"].startswith(("panic: ", "fatal error: ")):
                # The remaining tests of the package do not run, so the rerun of one test would hide them.
                outcomes.append(Outcome(package, 0, event["Output"]))
            if event["Action"] in ("pass", "fail") and name and name == test:
                failure = texts[package, test] if event["Action"] == "fail" else None
                if failure and "DATA RACE" in failure:
                    alone = []
                else:
                    alone = [*arguments, f"-run=^{test}$"]
                outcomes.append(Outcome(test, event.get("Elapsed", 0), failure, alone))
        return outcomes

    return _run(["go", "test", "-json", "-count=1", "-p=1", *arguments, "./..."], read)


RUNNERS = {runner.__name__: runner for runner in (command, nextest, unittest, node, go)}
