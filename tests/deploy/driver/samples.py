"""Checks that no sample configuration has a known secret."""

import re
import stat
import tomllib

from .checks import ROOT, ok


def keys(value):
    if isinstance(value, dict):
        yield from value
        value = list(value.values())
    if isinstance(value, list):
        for each in value:
            yield from keys(each)


def check_files():
    for file in (*(ROOT / "deploy").rglob("*.toml"), ROOT / "docs/examples/production.toml"):
        assert not {"password", "passwords", "token"} & set(keys(tomllib.loads(file.read_text()))), file
    ok("no sample configuration contains a secret")


def check_generated(project):
    """Runs the first command of the samples' comment. The project's root must hold the program."""
    directory = project.directory / "sample"
    for file in directory.glob("*.secret"):
        file.unlink()
    generate = re.search(r"(?m)^#     (.*)", (directory / "node1.toml").read_text())[1]
    assert "cluster secret" in generate, generate
    project.follow(f"PATH=$PWD:$PATH; umask 022\n{generate}")
    secrets = {file.read_text(): stat.S_IMODE(file.stat().st_mode) for file in directory.glob("*.secret")}
    assert list(secrets.values()) == [0o600, 0o600], secrets.values()
    for number in "123":
        report = project.follow(f"./switchyard check-config --config deploy/sample/node{number}.toml")
        assert re.search(r"(?m)^  cluster .*, TLS$", report), report
    ok("the sample cluster gets two private secrets, and its peers authenticate each other")
