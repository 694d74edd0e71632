"""Runs all tests with Celery. Arguments are those of `unittest`, as in `-k chord`."""

import importlib.util
import os
import subprocess
import sys

if not importlib.util.find_spec("celery"):
    sys.exit("These tests need Celery. Install it with: pip install celery")
if not os.environ.get("QUORATE_SERVER"):
    sys.exit("These tests need a node. Set QUORATE_SERVER to the program quorate-server.")

names = ("connections", "features", "pools", "faults", "full", "web_server")
modules = [f"{__package__}.{name}" for name in names]
# The modules wait much, so each gets a process, unless arguments select tests.
groups = [modules] if sys.argv[1:] else [[module] for module in modules]
runs = [subprocess.Popen([sys.executable, "-m", "unittest", *sys.argv[1:], *group]) for group in groups]
statuses = [run.wait() for run in runs]
sys.exit(1 if any(statuses) else 0)
