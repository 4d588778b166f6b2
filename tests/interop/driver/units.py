"""What systemd would run for a service: its user, environment and command lines. Other settings are not applied."""

import pathlib
import pwd
import shlex
from collections.abc import Mapping


class Unit:
    def __init__(self, path: pathlib.Path, instance: str, host: str, files: Mapping[str, str]) -> None:
        """`files` has the text of the machine's environment files, by path."""
        text = path.read_text().replace("%i", instance).replace("%l", host)
        lines = text.partition("[Service]")[2].splitlines()
        self.settings = [tuple(line.split("=", 1)) for line in lines if "=" in line and not line.startswith("#")]
        [name] = self.values("User")
        self.user = pwd.getpwnam(name)
        assignments = self.values("Environment")
        for value in self.values("EnvironmentFile"):
            content = files.get(value[1:], "") if value.startswith("-") else files[value]
            assignments += shlex.split(content.replace("\\\n", ""), comments=True)
        self.environment = {"HOME": self.user.pw_dir} | dict(it.split("=", 1) for it in assignments)

    def values(self, key: str) -> list[str]:
        return [value for name, value in self.settings if name == key]

    def lines(self, key: str) -> list[list[str]]:
        """The arguments of each `key`, such as ExecStart, with each `$NAME` split into words."""
        return [[part for word in shlex.split(line)
                 for part in (shlex.split(self.environment[word[1:]]) if word.startswith("$") else [word])]
                for line in self.values(key)]

    def commands(self, key: str) -> list[list[str]]:
        """The `lines`, wrapped so that they run as the unit's user, with its environment."""
        user = ["setpriv", f"--reuid={self.user.pw_uid}", f"--regid={self.user.pw_gid}", "--clear-groups"]
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return [[*user, "env", "--chdir=/", *variables, *line] for line in self.lines(key)]
