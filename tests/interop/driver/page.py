"""What a new user copies from a page of `docs/`, and what has to work."""

import pathlib
import re

DOCS = pathlib.Path(__file__).resolve().parents[3] / "docs"
PAGE = DOCS / "guides/federation.md"
UPLINKS = DOCS / "guides/uplinks.md"
QUICKSTART = DOCS / "start/quickstart.md"


def sample(heading, language="toml", page=PAGE):
    """The first block of that language below a heading, up to the next one of that level."""
    marks, text = re.search(rf"\n(#+) {re.escape(heading)}\n(.*)", page.read_text(), re.DOTALL).groups()
    section = re.split(rf"\n{marks} ", text)[0]
    return section.partition(f"```{language}\n")[2].partition("```")[0]


def changed(text, changes):
    """`text` with other names and addresses, each of which it has."""
    for old, new in changes.items():
        if old not in text:
            raise SystemExit(f"this sample has no {old!r} any more:\n{text}")
        text = text.replace(old, new)
    return text
