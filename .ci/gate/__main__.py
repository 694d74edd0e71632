"""The gate: the core always runs, and the other stages while time remains. What has not run is owed.

  .ci/run                   the core, and then the owed stages that fit into 45 minutes
  .ci/run NAME...           these stages, owed or not
  .ci/run owed [NAME...]    the owed stages, without a deadline; writes .ci/passed, which you commit
  .ci/run all [NAME...]     forgets the passes, and runs all stages without reruns; `owed` continues an ended run
  .ci/run --owed            lists the owed stages

With CI set, and for `owed` and `all`, the gate tests the last commit. Otherwise it tests your files, and keeps no pass.
"""

import asyncio
import os
import shutil
import sys
import textwrap
import time
from pathlib import Path

from . import report
from .passes import Passes
from .queue import Run, owed_in_order
from .table import CORE, STAGES

DEADLINE_SECONDS = 44 * 60
"""The 45th minute is for ending the stages that still run, and for the report."""


def main(arguments: list[str]) -> int:
    os.chdir(Path(__file__).parents[2])
    mode, names = (arguments[0], arguments[1:]) if arguments[:1] in (["owed"], ["all"]) else (None, arguments)
    passes = Passes(writes_clone=mode is not None)
    if arguments == ["--owed"]:
        report.print_owed(owed_in_order(passes), passes)
        return 0
    if unknown := [name for name in names if name not in STAGES]:
        usage = f"{__doc__}\n{textwrap.fill('The stages: ' + ', '.join(STAGES), 120)}"
        if unknown[0] in ("-h", "--help"):
            print(usage)
            return 0
        print(f'there is no stage "{unknown[0]}"\n\n{usage}', file=sys.stderr)
        return 2

    named = [stage for stage in STAGES.values() if stage.name in names or not names]
    start = time.monotonic() - (time.time() - int(os.environ["GATE_START"]))
    stages, deadline = named, None
    if mode == "all":
        os.environ["GATE_NO_RERUN"] = "true"
        for stage in named:
            passes.lose(stage)
    elif mode == "owed":
        # The passes of earlier landings belong into the file, even if nothing runs now.
        passes.save()
        stages = [stage for stage in owed_in_order(passes) if stage in named]
    elif not names:
        stages, deadline = [*CORE, *owed_in_order(passes)], start + DEADLINE_SECONDS

    logs = Path(os.environ["CARGO_TARGET_DIR"], "gate")
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    os.environ["GATE_RESULTS"] = str(logs)
    print(f"The logs are in {logs}", flush=True)
    run = Run(passes, deadline)
    is_complete = asyncio.run(run.until_signal(stages))

    report.print_times(run.results, time.monotonic() - start)
    if owed := owed_in_order(passes):
        print("\n== Owed: .ci/run owed runs these")
        report.print_owed(owed, passes)
    has_passed = report.print_verdict(run.results, is_complete)
    return 0 if has_passed else 1


sys.exit(main(sys.argv[1:]))
