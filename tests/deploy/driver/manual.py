"""The samples of the manual, read by the code of tests/interop, whose package is also called `driver`."""

import runpy

from .checks import ROOT

INSTALLATION = ROOT / "docs/start/installation.md"
CONTAINERS = ROOT / "docs/guides/containers.md"
GATEWAY = ROOT / "docs/guides/gateway.md"

_page = runpy.run_path(ROOT / "tests/interop/driver/page.py")
sample, inline, changed = _page["sample"], _page["inline"], _page["changed"]


def line(part, page):
    """The first line that contains `part`."""
    return next(it for it in page.read_text().splitlines() if part in it)
