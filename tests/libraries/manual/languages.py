"""Makes programs of the examples. Each function builds one language in an empty directory."""

import compileall
import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from . import ROOT
from .examples import EXAMPLES, Example

Commands = dict[str, list[str]]
"""The command that runs each example."""


class Signature(NamedTuple):
    parameters: tuple[str, ...] = ()
    """Their types in Go."""
    returns_text: bool = False


OUTSIDE = {
    "book_flight": Signature(("string",), returns_text=True),
    "book_hotel": Signature(("string",), returns_text=True),
    "cancel_flight": Signature(("string", "string"), returns_text=True),
    "convert": Signature(("string", "int")),
    "notify": Signature(("string", "string")),
    "pay_out": Signature(("string", "string"), returns_text=True),
    "read_prices": Signature(),
    "render": Signature(("string",), returns_text=True),
    "serve": Signature(),
    "transfer": Signature(),
    "update_database": Signature(("string", "string", "int64")),
    "upload": Signature(),
}
"""The functions that stand for the reader's own code."""

_CALLS = Path(__file__).with_name("outside")
_GO_LIBRARY = "github.com/quorate/quorate/client/go"
_GO_STANDARD = "cmp context errors fmt log os os/signal slices strconv strings sync syscall testing time"


def _with_test_addresses(lookup: str, source: str) -> str:
    """`lookup` reads the variable `{}`."""
    source = re.sub(r'"(127\.0\.0\.1)?:8080"', lookup.format("HTTP_ADDRESS"), source)
    source = source.replace(" 8080, ", f" int({lookup.format('HTTP_PORT')}), ")
    source = source.replace("listen(8080, ", f"listen(Number({lookup.format('HTTP_PORT')}), ")
    return re.sub(r'"quorate://127[^"?]*', lookup.format("QUORATE_URL") + ' + "', source)


def _frame(example: Example, language: str) -> str:
    """Returns the first whole program of the example's page, or else that of clients.md."""
    page = example.name.partition("#")[0]
    sources = (each.sources[language] for name, each in EXAMPLES.items() if name.startswith(f"{page}#"))
    whole = (source for source in sources if "quorate://" in source)
    return next(whole, EXAMPLES["clients#connect"].sources[language])


def _until(last_line: str, frame: str) -> str:
    return frame[: frame.index("\n", frame.index(last_line)) + 1]


def _missing_functions(source: str, *, is_camel_case: bool) -> Iterator[tuple[str, str, Signature]]:
    """Yields the name in the source, the name in the test, and the signature."""
    for name, signature in OUTSIDE.items():
        local = re.sub("_(.)", lambda letter: letter[1].upper(), name) if is_camel_case else name
        if re.search(rf"\b{local}[()]", source) and not re.search(rf"(def|function|func) {local}\(", source):
            yield local, name, signature


def _run(*command: str | Path, directory: Path) -> str:
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    if done.returncode != 0:
        raise AssertionError(f"{command} has failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def _file_name(example: str) -> str:
    return re.sub(r"\W", "_", example)


def build_python(directory: Path) -> Commands:
    shutil.copy(_CALLS / "call.py", directory)
    # With PYTHONDONTWRITEBYTECODE, each program would otherwise compile the library again.
    shutil.copytree(ROOT / "client" / "python" / "quorate", directory / "quorate")
    compileall.compile_dir(directory / "quorate", quiet=1)
    commands = {}
    for example in EXAMPLES.values():
        source = example.sources["Python"]
        if not re.search("(?m)^import quorate$", source):
            source = _until("q = ", _frame(example, "Python")) + source
        for _, name, _ in _missing_functions(source, is_camel_case=False):
            source = f"import call\n{name} = lambda *a, **k: call.call({name!r}, *a, **k)\n{source}"
        for test in re.findall(r"def (test_\w+)\(quorate_node\)", source):
            source += f"import quorate.testing\nwith quorate.testing.Node() as node: {test}(node)\n"
        path = directory / f"{_file_name(example.name)}.py"
        path.write_text("import os\n" + _with_test_addresses('os.environ["{}"]', source))
        commands[example.name] = [sys.executable, "-u", str(path)]
    return commands


def build_typescript(directory: Path) -> Commands:
    library = ROOT / "client" / "typescript"
    shutil.copy(_CALLS / "call.mts", directory)
    (directory / "node_modules").mkdir()
    (directory / "node_modules" / "quorate").symlink_to(library)
    for package in "@types", "zod":
        (directory / "node_modules" / package).symlink_to(library / "node_modules" / package)
    commands = {}
    for example in EXAMPLES.values():
        source = example.sources["TypeScript"]
        if "await connect(" not in source:
            source = _until("const q = ", _frame(example, "TypeScript")) + source
        for local, name, _ in _missing_functions(source, is_camel_case=True):
            source = f'const {local} = (...args: unknown[]) => call("{name}", ...args);\n{source}'
        path = directory / f"{_file_name(example.name)}.mts"
        path.write_text(
            'import { call } from "./call.mjs";\n' + _with_test_addresses("process.env.{}", source)
        )
        commands[example.name] = ["node", str(path.with_suffix(".mjs"))]
    options = {"strict": True, "noUncheckedIndexedAccess": True, "skipLibCheck": True}
    versions = {"target": "es2025", "module": "node20", "lib": ["es2025"], "types": ["node"]}
    (directory / "tsconfig.json").write_text(json.dumps({"compilerOptions": options | versions}))
    _run(library / "node_modules" / ".bin" / "tsc", directory=directory)
    return commands


def _go_file(code: str) -> str:
    """Adds the imports that an editor would, and that of `_with_test_addresses`."""
    bare = re.sub(r'//.*|"[^"\n]*"', "", code.replace('":8080"', "os.Getenv"))
    paths = [*_GO_STANDARD.split(), "examples/outside"]
    imports = [f'"{path}"' for path in paths if re.search(rf"\b{path.split('/')[-1]}\.[A-Z]", bare)]
    imports += [f'quorate "{_GO_LIBRARY}"'] if "quorate." in bare else []
    return "package main\n\n" + "".join(f"import {each}\n\n" for each in imports) + code


def _go_function(local: str, name: str, signature: Signature) -> str:
    parameters = "".join(f", a{number} {kind}" for number, kind in enumerate(signature.parameters))
    arguments = "".join(f", a{number}" for number in range(len(signature.parameters)))
    head, call = f"func {local}(ctx context.Context{parameters})", f'outside.Call(ctx, "{name}"{arguments})'
    if signature.returns_text:
        return f"{head} (string, error) {{ return {call} }}\n"
    return f"{head} error {{ _, err := {call}; return err }}\n"


def build_go(directory: Path) -> Commands:
    """Each example becomes a package of one program, because linking takes most of the time."""
    (directory / "outside").mkdir()
    shutil.copy(_CALLS / "call.go", directory / "outside")
    packages = {name: _file_name(name) for name in EXAMPLES}
    for name, package in packages.items():
        source = EXAMPLES[name].sources["Go"]
        added = "".join(_go_function(*each) for each in _missing_functions(source, is_camel_case=True))
        if test := re.search(r"func (Test\w+)\(", source):
            tests = f'[]testing.InternalTest{{{{Name: "test", F: {test[1]}}}}}'
            added += f"func main() {{ testing.Main(nil, {tests}, nil, nil) }}\n"
        elif "func main()" not in source:
            frame = _frame(EXAMPLES[name], "Go")
            added += frame[frame.index("func main()") :]
        whole = source if source.startswith("package main") else _go_file(source)
        (directory / package).mkdir()
        for file, text in ("example.go", whole), ("added.go", _go_file(added)):
            text = text.replace("package main", f"package {package}").replace("func main()", "func Main()")
            text = _with_test_addresses('os.Getenv("{}")', text.replace("const url", "var url"))
            (directory / package / file).write_text(text)
    imports = "".join(f'import "examples/{package}"\n' for package in packages.values())
    cases = "".join(f'case "{package}": {package}.Main()\n' for package in packages.values())
    switch = f"func main() {{ switch os.Args[1] {{\n{cases}}} }}\n"
    (directory / "main.go").write_text(f'package main\nimport "os"\n{imports}{switch}')

    if changes := _run("gofmt", "-l", *directory.glob("*/example.go"), directory=directory):
        raise AssertionError(f"gofmt would change these examples:\n{changes}")
    # The guide gives the reader the same commands.
    _run("go", "mod", "init", "examples", directory=directory)
    _run("go", "mod", "edit", "-replace", f"{_GO_LIBRARY}={ROOT / 'client' / 'go'}", directory=directory)
    _run("go", "mod", "tidy", directory=directory)
    # The library promises this version of the language.
    _run("go", "mod", "edit", "-go=1.27", directory=directory)
    _run(
        "go", "build", "-buildvcs=false", "-gcflags=examples/...=-N -l", "-ldflags=-s -w", directory=directory
    )
    return {name: [str(directory / "examples"), package] for name, package in packages.items()}
