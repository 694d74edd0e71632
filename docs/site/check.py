"""Checks the site in the directory in the argument: its contents, links and anchors, and that it
loads nothing from another host."""

import re
import sys
from functools import cache
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

SITE = Path(sys.argv[1]).resolve()
# For each pattern, a file must exist that contains the text.
EXPECTED = [
    ("index.html", "start/tutorial.html"),
    ("start/tutorial.html", "Kill the leader"),
    # The tabs need their script, and blocks of code inside the elements that it looks for.
    ("coding/steps.html", 'src="../tabs'),
    ("coding/steps.html", '<summary>Go</summary>\n<pre><code class="language-go">'),
    ("toc.html", "reference/commands/queues.html"),
    ("searchindex*.js", "reference/commands/queues.html#qretry"),
    ("api/python/quorate.html", 'id="Client.publish"'),
    # The blocking API must not be shown as `async def`.
    ("api/python/quorate.html", '<span class="def">def</span>\n        <span class="name">publish</span>'),
    ("api/python/search.js", "Client.publish"),
    ("api/typescript/classes/*Client.html", 'id="publish"'),
    ("api/typescript/assets/search.js", "searchData"),
    ("api/go.html", 'id="Client.Lock"'),
    ("api/rust/quorate_client/struct.Client.html", 'id="method.publish"'),
    ("api/rust/quorate_client/tasks/struct.TaskJob.html", 'id="method.step"'),
    ("api/rust/quorate_client/testing/struct.TestNode.html", 'id="method.start"'),
]
# These generators resolve their own links, and some of their anchors exist only for their scripts.
GENERATED = [SITE / "api" / name for name in ("python", "typescript", "rust")]


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.links: list[str] = []
        self.resources: list[str] = []
        # The id and the text of each heading.
        self.headings: list[tuple[str, str]] = []
        self.is_in_heading = False
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = {name: value for name, value in attrs if value}
        if "id" in values:
            self.ids.add(values["id"])
            if re.fullmatch("h[1-6]", tag):
                self.headings.append((values["id"], ""))
                self.is_in_heading = True
        if url := values.get("href") or values.get("src"):
            (self.links if tag == "a" else self.resources).append(url)

    def handle_endtag(self, tag: str) -> None:
        if re.fullmatch("h[1-6]", tag):
            self.is_in_heading = False

    def handle_data(self, data: str) -> None:
        if self.is_in_heading:
            anchor, text = self.headings.pop()
            self.headings.append((anchor, text + data))


@cache
def page_at(path: Path) -> Page:
    return Page(path)


def is_broken(path: Path, link: str) -> bool:
    url = urlsplit(link)
    if url.scheme or url.netloc:
        return False
    target = (path.parent / unquote(url.path)).resolve() if url.path else path
    return not target.is_file() or bool(url.fragment) and unquote(url.fragment) not in page_at(target).ids


def unlike_github(page: Page) -> list[str]:
    """Returns the anchors that GitHub would form in another way."""
    seen: list[str] = []
    wrong = []
    for anchor, text in page.headings:
        plain = re.sub(r"[^\w -]", "", text.strip().lower()).replace(" ", "-")
        if anchor != (f"{plain}-{seen.count(plain)}" if plain in seen else plain):
            wrong.append(anchor)
        seen.append(plain)
    return wrong


def findings_in(path: Path) -> list[str]:
    page = page_at(path)
    findings = [f"loads {url}" for url in page.resources if urlsplit(url).netloc]
    if not any(path.is_relative_to(directory) for directory in GENERATED) and path.name != "404.html":
        findings += [f"the link to {url} is broken" for url in page.links + page.resources if is_broken(path, url)]
        findings += [f"the anchor {anchor} is not that of GitHub" for anchor in unlike_github(page)]
    return [f"{path.relative_to(SITE)}: {finding}" for finding in findings]


def main() -> None:
    findings = [
        f"no file {pattern} contains {text}"
        for pattern, text in EXPECTED
        if not any(text in path.read_text(encoding="utf-8") for path in SITE.glob(pattern))
    ]
    for path in sorted(SITE.rglob("*.html")):
        # Parsing rustdoc's copies of the source would take most of the time.
        if not path.is_relative_to(SITE / "api/rust/src"):
            findings += findings_in(path)
    if findings:
        sys.exit("\n".join(findings))


main()
