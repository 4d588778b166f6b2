"""Installs what these tests need. Except for Debian's packages, it goes into target/tools/."""

import os
import pathlib
import shutil
import sys

from .checks import ROOT, Skip, command, succeeds

TARGET = (ROOT / os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
TOOLS = TARGET / "tools"


def switchyard():
    """SWITCHYARD_BIN, or else the binary that cargo makes."""
    if given := os.environ.get("SWITCHYARD_BIN"):
        return pathlib.Path(given).resolve()
    command("cargo", "build", "--locked", "--profile=test", "--package", "switchyard", cwd=ROOT)
    return TARGET / "debug/switchyard"


def docker():
    if not succeeds("docker", "info"):
        raise Skip("no container engine")


def from_debian(*packages):
    if succeeds("dpkg", "--status", *packages):
        return
    if os.geteuid() != 0 or not shutil.which("apt-get"):
        raise Skip(f"Debian's {', '.join(packages)} cannot be installed")
    command("apt-get", "update", "-qq")
    command("apt-get", "install", "-qq", "--yes", "--no-install-recommends", *packages)


def from_conda_forge(name, *packages):
    if not shutil.which("micromamba"):
        raise Skip(f"no micromamba, by which {name} is installed")
    return once(name, ["micromamba", "create", "-qy", "-p", TOOLS / name, "-c", "conda-forge", *packages])


def from_pypi(name, version):
    return once(
        name, [sys.executable, "-m", "venv", TOOLS / name],
        [TOOLS / name / "bin/pip", "install", "--quiet", "--disable-pip-version-check", f"{name}=={version}"])


def helm():
    if not shutil.which("helm"):
        from_conda_forge("helm", "kubernetes-helm")


def cargo_deb():
    if not succeeds("cargo", "deb", "--version"):
        install = ["cargo", "install", "--quiet", "--locked", "--debug", "--no-default-features", "cargo-deb@3.8.0"]
        once("cargo-deb", [*install, "--root", TOOLS / "cargo-deb"])


def once(name, *commands):
    """Fills a directory by these commands, unless they have filled it before, and puts its programs on the PATH."""
    directory = TOOLS / name
    mark = directory / "installed.txt"
    if not mark.exists() or mark.read_text() != repr(commands):
        shutil.rmtree(directory, ignore_errors=True)
        for each in commands:
            command(*each)
        mark.write_text(repr(commands))
    os.environ["PATH"] = f"{directory}/bin:{os.environ['PATH']}"
    return directory
