"""The stages of the gate, with what each needs and reads. .ci/stages has their commands.

All files are named by pathspecs of git.
"""

from dataclasses import dataclass
from enum import Enum, auto


class Kind(Enum):
    CORE = auto()
    """It runs at each landing, and so is never owed."""
    BROAD = auto()
    """It is owed after a change of any file that it can read."""
    NARROW = auto()
    """It is owed only after a change of its own files."""


@dataclass(frozen=True)
class Stage:
    name: str
    kind: Kind
    needs: str = ""
    """Builds, which are below, and tools, which .ci/tools installs."""
    own: str = ""
    """The files that it is about. After their change, it goes to the front of the queue."""
    unread: str = ""
    """The files that a broad stage cannot read. If one of its tests begins to read such a file, shorten this list."""
    shares: bool = False
    """It leaves a processor idle, and so runs beside a second such stage. Its own commands must not compile with cargo."""


PROSE = "CHANGELOG.md CONTRIBUTING.md tests/README.md docs/concepts docs/decisions docs/internals"
MANUAL = "*.md docs"
LIBRARIES = "client/python client/typescript client/go examples"
RUST_TESTS = "engine/tests tests/processes tests/simulated tests/suites tests/tools"
OUTSIDE_ENGINE = "cli client examples tests/libraries tests/processes tests/releases tests/suites"
ENGINE = "engine protocol"
LIBRARY_SOURCES = "client/python/quorate client/typescript/src client/go client/src"
RUST = "*.rs *Cargo.toml Cargo.lock"

# Stages of equal rank run in this order. So those that share the machine stand together.
_STAGES = [
    Stage("text", Kind.CORE, "linters node", shares=True),
    Stage("releases", Kind.CORE, "nextest optimized", shares=True),
    Stage("library-lints", Kind.CORE, "linters node go frameworks typescript", shares=True),
    Stage("clippy", Kind.CORE),
    Stage("suites", Kind.CORE),
    Stage("safety", Kind.CORE, "nextest redis servers optimized"),
    Stage("gate", Kind.NARROW, own=".ci :!.ci/passed"),
    Stage(
        "units",
        Kind.BROAD,
        "nextest units",
        own=f"{ENGINE} server security inspection cli client/src bench-client",
        unread=f"{PROSE} docs/operating {LIBRARIES} tests/processes tests/releases",
    ),
    Stage(
        "simulator",
        Kind.BROAD,
        "nextest simulator",
        own=f"{ENGINE} tests/simulated/simulator",
        unread=f"{MANUAL} {OUTSIDE_ENGINE}",
    ),
    Stage(
        "processes",
        Kind.BROAD,
        "nextest redis servers node optimized",
        own=f"{ENGINE} server cli security inspection tests/processes tests/harness",
        unread=f"{PROSE} {LIBRARIES}",
    ),
    Stage(
        "models",
        Kind.BROAD,
        "nextest models",
        own=f"{ENGINE} tests/simulated/cluster tests/simulated/loom",
        unread=f"{PROSE} docs/coding docs/operating {OUTSIDE_ENGINE}",
    ),
    Stage(
        "python",
        Kind.BROAD,
        "redis node frameworks optimized typescript",
        own="client/python examples/shop examples/recipes/python",
        unread=f"{PROSE} {RUST_TESTS}",
        shares=True,
    ),
    Stage(
        "typescript",
        Kind.BROAD,
        "node optimized typescript",
        own="client/typescript examples/node examples/recipes/typescript",
        unread=f"{PROSE} docs/operating {RUST_TESTS}",
        shares=True,
    ),
    Stage(
        "go",
        Kind.BROAD,
        "node go optimized typescript",
        own="client/go examples/recipes/go",
        unread=f"{PROSE} docs/operating {RUST_TESTS}",
        shares=True,
    ),
    Stage(
        "rust",
        Kind.BROAD,
        "nextest optimized",
        own="client/src tests/libraries/rust",
        unread=f"{PROSE} {LIBRARIES}",
        shares=True,
    ),
    Stage(
        "apps",
        Kind.BROAD,
        "node go optimized typescript",
        own=f"{LIBRARY_SOURCES} tests/libraries/apps tests/libraries/handlers tests/libraries/tasks tests/libraries/values",
        unread=f"{MANUAL} {RUST_TESTS}",
        shares=True,
    ),
    Stage(
        "manual",
        Kind.BROAD,
        "node go optimized typescript",
        own="docs/coding tests/libraries/manual",
        unread=f"{PROSE} docs/operating {RUST_TESTS}",
        shares=True,
    ),
    Stage(
        "sentinel",
        Kind.BROAD,
        "redis optimized",
        own="tests/libraries/sentinel .ci/sentinel",
        unread=f"{MANUAL} {RUST_TESTS}",
        shares=True,
    ),
    Stage(
        "apis",
        Kind.BROAD,
        "node go",
        own=f"{LIBRARY_SOURCES} .ci/client-apis .ci/releases",
        unread=f"{MANUAL} {RUST_TESTS}",
        shares=True,
    ),
    Stage(
        "released-clients",
        Kind.BROAD,
        "nextest node go frameworks optimized newest_release",
        own="tests/releases protocol/src/feature_level.rs .ci/released-clients .ci/releases",
        unread=f"{PROSE} docs engine/tests tests/simulated tests/suites tests/tools",
    ),
    Stage(
        "scenarios",
        Kind.BROAD,
        "node go optimized typescript go_driver",
        own=f"{LIBRARY_SOURCES} tests/libraries/scenarios",
        unread=f"{MANUAL} {RUST_TESTS}",
    ),
    Stage(
        "full-load",
        Kind.BROAD,
        "nextest servers node go optimized typescript go_driver",
        own="tests/processes/alone tests/libraries/scenarios",
        unread=PROSE,
    ),
    Stage("bugs", Kind.NARROW, "nextest simulator", own="engine/src/deliberate_bugs.rs tests/simulated/simulator"),
    Stage("crowds", Kind.NARROW, "nextest crowds", own="tests/simulated/crowds .ci/crowds"),
    Stage(
        "browser",
        Kind.NARROW,
        "nextest servers node chromium optimized",
        own="server/src/admin_port inspection tests/processes/browser tests/harness/browser.rs",
        shares=True,
    ),
    Stage(
        "deployment",
        Kind.NARROW,
        "nextest servers kubernetes optimized",
        own="deploy/helm deploy/systemd Dockerfile examples/shop/kubernetes.yaml docs/operating/kubernetes.md"
        " tests/packaging/*.rs",
        shares=True,
    ),
    Stage(
        "hosts",
        Kind.NARROW,
        "node go servers frameworks web_frameworks optimized typescript",
        own="client/python/tests/hosts tests/libraries/apps/launchers.py tests/libraries/nest examples/shop"
        " docs/coding/hosts.md",
        shares=True,
    ),
    Stage(
        "redis-clients",
        Kind.NARROW,
        "linters redis node go redis_packages sentinel_clients optimized",
        own="tests/libraries/redis-packages tests/libraries/sentinel .ci/redis-packages .ci/sentinel",
        shares=True,
    ),
    Stage(
        "long-apps",
        Kind.NARROW,
        "node go optimized typescript",
        own="tests/libraries/handlers tests/libraries/tasks",
        shares=True,
    ),
    Stage("portable", Kind.NARROW, "nextest redis servers node optimized portable", own="server/src/os"),
    Stage("macos", Kind.NARROW, own="server/src/os Cargo.lock .ci/apple"),
    Stage("rust-api", Kind.NARROW, own="client/src client/Cargo.toml protocol/src/reply* .ci/semver .ci/releases"),
    Stage("site", Kind.NARROW, "node go", own="docs README.md CONTRIBUTING.md CHANGELOG.md"),
    Stage(
        "installation",
        Kind.NARROW,
        "redis servers node go optimized",
        own="deploy/packages deploy/install tests/packaging/installation docs/start/tutorial.md examples/axum"
        " client/benchmarks .ci/install",
    ),
    Stage(
        "containers",
        Kind.NARROW,
        "servers debug optimized",
        own="Dockerfile .dockerignore compose.yaml tests/packaging/compose",
    ),
    Stage(
        "slow-links",
        Kind.NARROW,
        "nextest servers kubernetes protoc optimized compare",
        own="tests/processes/slow_links* tests/harness/network bench-client/src/compare",
    ),
    Stage("aged", Kind.NARROW, "servers optimized measure newest_release", own="tests/tools/measure"),
]
STAGES = {stage.name: stage for stage in _STAGES}
CORE = [stage for stage in _STAGES if stage.kind is Kind.CORE]

BUILDS = dict.fromkeys(
    ["debug", "optimized", "portable", "compare", "measure", "units", "simulator", "models", "crowds"], RUST
) | {"newest_release": ".ci/releases", "typescript": "client/typescript", "go_driver": "*.go"}
"""The functions `build_*` of .ci/stages, with the files after whose change each takes time again."""


def need(name: str) -> Stage:
    """A build or a tool runs and is recorded like a stage. But its pass only says that it would now take no time."""
    return Stage(f"+{name}", Kind.NARROW, own=BUILDS.get(name, ".ci/tools"))


def needs_of(stage: Stage) -> list[Stage]:
    return [need(name) for name in stage.needs.split()]
