"""Runs all tests with Celery. Arguments are those of `unittest`, as in `-k chord`."""

import importlib.util
import os
import sys

from ..modules import run_modules

if not importlib.util.find_spec("celery"):
    sys.exit("These tests need Celery. Install it with: pip install celery")
if not os.environ.get("QUORATE_SERVER"):
    sys.exit("These tests need a node. Set QUORATE_SERVER to the program quorate-server.")

run_modules(__package__, "connections", "databases", "features", "faults", "full", "outages", "plugin")
