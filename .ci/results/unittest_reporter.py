"""Runs `unittest` in this directory, and writes a line of JSON for each test: unittest_reporter.py REPORT TEST..."""

import json
import os
import sys
import time
import unittest


class Result(unittest.TextTestResult):
    def startTest(self, test: unittest.TestCase) -> None:
        self.start = time.monotonic()
        self.earlier = len(self.errors), len(self.failures)
        super().startTest(test)

    def stopTest(self, test: unittest.TestCase) -> None:
        super().stopTest(test)
        problems = self.errors[self.earlier[0] :] + self.failures[self.earlier[1] :]
        failure = "\n".join(f"{part}\n{text}" for part, text in problems) or None
        write(test.id(), test.id(), time.monotonic() - self.start, failure)

    def stopTestRun(self) -> None:
        # The setup of a class or a module has failed, so its tests have not run.
        for setup, text in self.errors:
            if not isinstance(setup, unittest.TestCase):
                write(str(setup), None, 0, text)
        # Only now: a process that dies in a test leaves no report, and so fails as a whole.
        with open(report, "w") as file:
            file.write("\n".join(rows))


def write(name: str, test: str | None, seconds: float, failure: str | None) -> None:
    rows.append(json.dumps({"name": name, "test": test, "seconds": seconds, "failure": failure}))


if __name__ == "__main__":
    rows: list[str] = []
    report = sys.argv.pop(1)
    sys.path[0] = os.getcwd()
    unittest.TextTestRunner.resultclass = Result  # type: ignore[assignment]
    unittest.main(module=None)
