"""What a new user copies from a page of `docs/`, and what has to work."""

import pathlib
import re

DOCS = pathlib.Path(__file__).resolve().parents[3] / "docs"
PAGE = DOCS / "guides/federation.md"
UPLINKS = DOCS / "guides/uplinks.md"
CLUSTER = DOCS / "guides/cluster.md"
GATEWAY = DOCS / "guides/gateway.md"
TEAMS = DOCS / "guides/teams.md"
API = DOCS / "guides/api.md"
TLS = DOCS / "operations/tls.md"
QUICKSTART = DOCS / "start/quickstart.md"
PROSODY_MODULE = DOCS.parent / "deploy/prosody/mod_switchyard.lua"


def sample(heading, language="toml", page=PAGE, skip=0):
    """The first block of that language below a heading, up to the next one of that level, after `skip` others."""
    marks, text = re.search(rf"\n(#+) {re.escape(heading)}\n(.*)", page.read_text(), re.DOTALL).groups()
    section = re.split(rf"\n{marks} ", text)[0]
    return section.split(f"```{language}\n")[skip + 1].partition("```")[0]


def inline(start, page):
    """The first command in the text that begins with `start`."""
    return re.search(rf"`({re.escape(start)}[^`]*)`", page.read_text())[1]


def console(heading, page):
    """The command of a console sample, and its output."""
    command, _, output = sample(heading, "console", page).removeprefix("$ ").partition("\n")
    return command, output


def changed(text, changes):
    """`text` with other names and addresses, each of which it has."""
    for old, new in changes.items():
        if old not in text:
            raise SystemExit(f"this sample has no {old!r} any more:\n{text}")
        text = text.replace(old, new)
    return text
