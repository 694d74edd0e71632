"""Turns programs into a worker process of each library."""

import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import render_go
import render_python
import render_rust
import render_typescript
from dialects import DIALECTS, Dialect
from program import Program

_WORKERS = Path(__file__).resolve().parent / "workers"
_GO_PACKAGE = "github.com/quorate/quorate/client/go"
_GO_HEADER = f"""package main
import ("context"; "errors"; "fmt"; "runtime"; "time"; quorate "{_GO_PACKAGE}")
var _, _, _, _ = errors.New, fmt.Sprint, runtime.Gosched, time.Sleep
"""

Sources = Mapping[str, str]
"""The text of each handler, by its name."""


@dataclass(frozen=True)
class Library:
    name: str
    render: Callable[[str, Program], str]
    build: Callable[[Sources, Path], list[str]]
    """Puts handlers into an empty directory, and returns the command that runs them."""
    needs: tuple[str | Path, ...] = ()
    """Programs and files."""
    advice: str = ""
    encode: Callable[[str, Program], str] | None = None
    """Writes the sources of a worker that interprets its programs, in the place of `render`."""

    @property
    def dialect(self) -> Dialect:
        return DIALECTS[self.name]

    def missing(self) -> str | None:
        absent = (it for it in self.needs if not (it.exists() if isinstance(it, Path) else shutil.which(it)))
        return next(map(str, absent), None)


def rust_library(worker: Path) -> Library:
    """Its worker is built beforehand, because compiling the handlers would take too long."""

    def build(sources: Sources, directory: Path) -> list[str]:
        for name, source in sources.items():
            (directory / f"{name}.json").write_text(source)
        return [str(worker), str(directory)]

    advice = "run cargo build --workspace"
    return Library("rust", render_rust.render, build, (worker,), advice, render_rust.encode)


def libraries_of(checkout: Path) -> dict[str, Library]:
    clients = checkout / "client"
    typescript = clients / "typescript" / "dist" / "index.js"

    def for_python(worker: str) -> Callable[[Sources, Path], list[str]]:
        def build(sources: Sources, directory: Path) -> list[str]:
            (directory / "programs.py").write_text("\n".join(sources.values()))
            # Without the packages of this machine, the worker starts sooner.
            python = ["env", f"PYTHONPATH={clients / 'python'}", sys.executable, "-S"]
            return [*python, str(_WORKERS / worker), str(directory / "programs.py")]

        return build

    def for_typescript(sources: Sources, directory: Path) -> list[str]:
        (directory / "programs.mjs").write_text("\n".join(sources.values()))
        return ["node", str(_WORKERS / "typescript.mjs"), str(typescript), str(directory / "programs.mjs")]

    def for_go(sources: Sources, directory: Path) -> list[str]:
        shutil.copytree(_WORKERS / "go", directory, dirs_exist_ok=True)
        table = "".join(f'handlers["{name}"] = {name}\n' for name in sources)
        text = "".join([_GO_HEADER, *sources.values(), f"func init() {{\n{table}}}\n"])
        (directory / "programs.go").write_text(text)
        go = ["go", "-C", str(directory)]
        subprocess.run([*go, "mod", "edit", f"-replace={_GO_PACKAGE}={clients / 'go'}"], check=True)
        # The flags save time. They concern only the handlers, and not the library.
        flags = ["-buildvcs=false", "-gcflags=-N -l", "-ldflags=-s -w"]
        subprocess.run([*go, "build", *flags, "."], check=True)
        return [str(directory / "handlers")]

    npm = "run npm ci && npm run build in client/typescript"
    libraries = [
        Library("python", render_python.render_blocking, for_python("python_blocking.py")),
        Library("asyncio", render_python.render_asyncio, for_python("python_asyncio.py")),
        Library("typescript", render_typescript.render, for_typescript, ("node", typescript), npm),
        Library("go", render_go.render, for_go, ("go",), "install Go"),
    ]
    return {library.name: library for library in libraries}
