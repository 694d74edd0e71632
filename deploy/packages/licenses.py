#!/usr/bin/env python3
"""Prints the licences of the crates from which the programs are built for a target.

Usage: licenses.py TARGET [PACKAGE...], with the packages that count besides the server and the command line.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

NOTICE = re.compile(r"(lua_)?(licen[cs]e|copying|copyright|notice)", re.IGNORECASE)


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", "--locked", *arguments], text=True)


def main(target: str, *further: str) -> None:
    # Build dependencies count, because one of them holds the source of Luau.
    programs = [f"--package={name}" for name in ("quorate-server", "quorate-cli", *further)]
    tree = cargo("tree", *programs, "--edges=no-dev", "--prefix=none", "--target", target)
    used = set(re.findall(r"^\S+ v\S+", tree, re.MULTILINE))
    metadata = json.loads(cargo("metadata", "--format-version=1", "--filter-platform", target))
    files_by_text = defaultdict(list)
    print("Quorate is built from these crates. Their notices follow the list.\n")
    for crate in metadata["packages"]:
        name = f"{crate['name']} v{crate['version']}"
        if name not in used or not crate["source"]:
            continue
        print(f"{name}: {crate['license']}, {crate['repository'] or 'no repository'}")
        directory = Path(crate["manifest_path"]).parent
        for file in sorted(directory.rglob("*")):
            if NOTICE.match(file.name) and file.is_file():
                text = file.read_text(encoding="utf-8", errors="replace").strip()
                files_by_text[text].append(f"== {name}: {file.relative_to(directory)}")
    for text, files in files_by_text.items():
        print("", *files, "", text, sep="\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
