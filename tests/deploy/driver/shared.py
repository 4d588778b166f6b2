"""The parts of tests/interop that these tests use. Its package is also called `driver`, so it needs a longer name."""

import importlib
import sys

from .checks import ROOT

sys.path.append(str(ROOT / "tests"))
component, launcher, ledger, page = (
    importlib.import_module(f"interop.driver.{name}") for name in ("component", "launcher", "ledger", "page"))
