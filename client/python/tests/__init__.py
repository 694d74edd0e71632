"""The tests of the package. Those that need a node take its program from QUORATE_SERVER."""

import logging
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]

# For `nodes` and `proxy`.
sys.path.append(str(REPOSITORY / "tests" / "libraries" / "scenarios"))
# Many tests cause warnings on purpose.
logging.getLogger("quorate").addHandler(logging.NullHandler())
