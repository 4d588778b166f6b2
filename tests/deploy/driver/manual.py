"""The samples of the manual."""

from . import shared
from .checks import ROOT

INSTALLATION = ROOT / "docs/start/installation.md"
CONTAINERS = ROOT / "docs/guides/containers.md"
GATEWAY = ROOT / "docs/guides/gateway.md"

sample, inline, changed = shared.page.sample, shared.page.inline, shared.page.changed


def line(part, page):
    """The first line that contains `part`."""
    return next(it for it in page.read_text().splitlines() if part in it)
