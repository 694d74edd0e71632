"""Runs one shop with tasks in Python, TypeScript, Go and Rust. See README.md."""

import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]

# For `nodes`.
sys.path.append(str(ROOT / "tests" / "libraries" / "scenarios"))
