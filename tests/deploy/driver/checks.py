"""How these tests run commands, wait, and say what has passed or was skipped."""

import os
import pathlib
import signal
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[3]
PATIENCE = 120

passed = []


class Skip(Exception):
    """This machine lacks what the test needs."""


def ok(what):
    passed.append(what)
    print(f"ok {what}", flush=True)


def command(*arguments, **options):
    """What it prints. It has to succeed."""
    done = subprocess.run(arguments, text=True, stdout=subprocess.PIPE, **options)
    assert done.returncode == 0, f"{arguments} ended with {done.returncode}: {done.stdout}"
    return done.stdout


def succeeds(*arguments):
    try:
        return subprocess.run(arguments, capture_output=True).returncode == 0
    except FileNotFoundError:
        return False


def eventually(what, condition):
    deadline = time.monotonic() + PATIENCE
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"waited {PATIENCE} s in vain for {what}")
        time.sleep(0.2)
    return value


def run(name, test):
    """What is skipped is noted in the file that SWITCHYARD_SKIPPED names; with SWITCHYARD_NO_SKIP=1 it fails."""
    # A run that is ended before its time ends what it has started, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        test()
    except Skip as reason:
        print(f"skipped: {reason}")
        if notes := os.environ.get("SWITCHYARD_SKIPPED"):
            with open(notes, "a", encoding="utf-8") as file:
                print(f"{name}: {reason}", file=file)
        sys.exit(os.environ.get("SWITCHYARD_NO_SKIP") == "1")
    print(f"{len(passed)} passed, 0 failed")
