"""Runs all tests with Celery, or those that the arguments name, as in `-k chord`."""

import importlib
import importlib.util
import os
import sys
import unittest

if not importlib.util.find_spec("celery"):
    sys.exit("These tests need Celery. Install it with: pip install celery")
if not os.environ.get("QUORATE_SERVER"):
    sys.exit("These tests need a node. Set QUORATE_SERVER to the program quorate-server.")


def load_tests(loader, tests, pattern):
    for name in ("connections", "features", "pools", "faults"):
        tests.addTests(loader.loadTestsFromModule(importlib.import_module(f"{__package__}.{name}")))
    return tests


unittest.main()
