"""Copies the manual into the directory in the argument, in the form that mdBook reads.

The navigation follows the bullet lists of the two indexes, for users and for contributors. If one
lists the README.md of a directory, the pages of that directory follow below it, in the order of
their links. What the manual links to outside docs/ becomes a page too, so that the site needs no
git host.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
CONTRIBUTORS_INDEX = DOCS / "internals/README.md"
ENTRY = re.compile(r"^( *)- \[(.+?)\]\((.+?)\)", re.MULTILINE)
IMAGES = (".png", ".svg")
# Code comes first in this pattern, so that nothing in it is taken for a link.
LINK = re.compile(r"^ *```.*?^ *```|`[^`]*`|\]\((?P<file>[^)#:\s]*)(?P<anchor>#[^)\s]*)?\)", re.DOTALL | re.MULTILINE)
API_REFERENCES = """
Each reference is generated from the source of its library.

- [Python]({api}python/quorate.html), with [`quorate.testing`]({api}python/quorate/testing.html) and
  [`quorate.opentelemetry`]({api}python/quorate/opentelemetry.html)
- [TypeScript]({api}typescript/modules/index.html)
- [Go]({api}go.md), and its [fixture for tests]({api}quoratetest.md)
- [Rust]({api}rust/quorate_client/index.html)
"""
API_NAVIGATION = [
    "- [API references](api/index.md)",
    "  - [Go](api/go.md)",
    "  - [Go: quoratetest](api/quoratetest.md)",
]


def place_of(source: Path) -> Path:
    """Returns the path that a file or directory of the repository has in the book."""
    name = source.relative_to(ROOT)
    if source.suffix not in (".md", *IMAGES):
        # Not every web server serves names that begin with a dot.
        return Path("files", re.sub(r"(^|/)\.", r"\1_", f"{name}.md"))
    place = source.relative_to(DOCS) if source.is_relative_to(DOCS) else "repository" / name
    return place.with_name("index.md") if place.name == "README.md" else place


def text_of(source: Path) -> str:
    """Returns a page, or makes one of a directory or of another file."""
    if source.suffix == ".md":
        return source.read_text(encoding="utf-8")
    title = f"# `{source.relative_to(ROOT)}`\n\n"
    if source.is_dir():
        names = subprocess.check_output(["git", "ls-files"], cwd=source, text=True).splitlines()
        return title + "".join(f"- [`{name}`]({source.name}/{name})\n" for name in names)
    text = source.read_text(encoding="utf-8", errors="replace").rstrip()
    return f"{title}``````{source.suffix[1:] or 'text'}\n{text}\n``````\n"


def target_of(source: Path, link: str) -> Path:
    target = (source.parent / link).resolve()
    if not target.exists() or not target.is_relative_to(ROOT):
        sys.exit(f"{source.relative_to(ROOT)}: the link to {link} is broken")
    return target / "README.md" if (target / "README.md").exists() else target


def copy(source: Path, book: Path, links: dict[Path, list[Path]]) -> None:
    """Copies a file and all that it links to, and notes the targets of each file in `links`."""
    links[source] = []
    place = book / place_of(source)
    place.parent.mkdir(parents=True, exist_ok=True)
    if source.suffix in IMAGES:
        shutil.copyfile(source, place)
        return

    def moved(link: re.Match[str]) -> str:
        if not link["file"]:
            return link[0]
        target = target_of(source, link["file"])
        links[source].append(target)
        return f"]({os.path.relpath(book / place_of(target), place.parent)}{link['anchor'] or ''})"

    text = text_of(source)
    has_links = source.suffix == ".md" or source.is_dir()
    place.write_text(LINK.sub(moved, text) if has_links else text, encoding="utf-8")
    for target in links[source]:
        if target not in links:
            copy(target, book, links)


def navigation(links: dict[Path, list[Path]]) -> list[str]:
    lines = ["[The manual](index.md)"]
    listed = {INDEX}

    def add(source: Path, indent: str = "", title: str = "") -> None:
        if source not in listed:
            listed.add(source)
            title = title or text_of(source).partition("\n")[0].lstrip("# ").strip("`")
            lines.append(f"{indent}- [{title}]({place_of(source)})")

    def add_entries(index: Path, text: str) -> None:
        for indent, title, link in ENTRY.findall(text):
            page = target_of(index, link)
            add(page, indent, title)
            for child in links[page] if page.name == "README.md" else []:
                if child.parent == page.parent and child.suffix == ".md":
                    add(child, f"{indent}  ")

    for section in text_of(INDEX).split("\n## "):
        if ENTRY.search(section):
            lines.append(f"\n# {section.splitlines()[0]}\n")
            add_entries(INDEX, section)
    lines.append("\n# Contributing\n")
    add(CONTRIBUTORS_INDEX)
    add_entries(CONTRIBUTORS_INDEX, text_of(CONTRIBUTORS_INDEX))
    if missing := sorted(str(page.relative_to(ROOT)) for page in DOCS.rglob("*.md") if page not in listed):
        sys.exit(f"neither docs/README.md nor docs/internals/README.md lists {', '.join(missing)}")

    lines += ["\n# Libraries and repository\n", *API_NAVIGATION]
    others = sorted(links.keys() - listed, key=lambda source: (len(source.parts), source))
    for source in others:
        if source.suffix == ".md":
            add(source, title="README" if source == ROOT / "README.md" else "")
    lines.append("- [Files]()")
    for source in sorted(others):
        if source.suffix not in IMAGES:
            add(source, "  ")
    return lines


def main() -> None:
    book = Path(sys.argv[1])
    links: dict[Path, list[Path]] = {}
    copy(INDEX, book, links)
    (book / "SUMMARY.md").write_text("\n".join(navigation(links)) + "\n", encoding="utf-8")
    (book / "api").mkdir()
    (book / "api/index.md").write_text("# API references\n" + API_REFERENCES.format(api=""), encoding="utf-8")
    with (book / "index.md").open("a", encoding="utf-8") as index:
        index.write("\n## API references\n" + API_REFERENCES.format(api="api/"))


main()
