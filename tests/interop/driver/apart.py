"""Tests that run again in a network of their own, as root there."""

import os
import pathlib
import subprocess
import sys

from . import cluster, packages

# Nothing of them leaves it, and their ports are free.
APART = ["unshare", "--net", "--mount", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"]


def skip_if_impossible(what):
    tried = subprocess.run([*APART, "true"], stdin=subprocess.DEVNULL, stderr=subprocess.PIPE)
    if tried.returncode == 0:
        return
    why = f"{what}: {tried.stderr.decode().strip()}"
    if os.environ.get("SWITCHYARD_NO_SKIP") == "1":
        sys.exit(f"must not be skipped: {why}")
    if notes := os.environ.get("SWITCHYARD_SKIPPED"):
        with open(notes, "a") as file:
            print(why, file=file)
    print(f"skipped: {why}")
    sys.exit(0)


def run(program, what, debian, inside):
    """Has `program` call `inside` there with the path of the binary, where these packages of Debian are installed."""
    if sys.argv[1:2] == ["--inside"]:
        return inside(sys.argv[2])
    skip_if_impossible(what)
    try:
        packages.require_debian(debian)
        python = packages.python()
    except packages.Missing as missing:
        sys.exit(str(missing))
    binary = cluster.built_binary()
    environment = os.environ | {"PYTHONPATH": str(pathlib.Path(program).parent)}
    command = [*APART, python, program, "--inside", binary, *sys.argv[1:]]
    sys.exit(subprocess.run(command, env=environment).returncode)
