"""Checks the rules of apps in each library. See README.md."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

# For `nodes` and `proxy`.
sys.path.append(str(ROOT / "tests" / "libraries" / "scenarios"))
