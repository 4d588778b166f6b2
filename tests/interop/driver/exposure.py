"""Finds the secrets that a guide's commands show to other accounts, in a file's mode or in the process list."""

import pathlib
import stat
from collections.abc import Iterable

DEBIAN = ["strace"]
SECRET_FILES = ("*.secret", "*.token", "*.password", "*.key", "pgpass")


def traced(log: pathlib.Path) -> list[object]:
    """A prefix for a command, which appends the arguments of every process that it starts to `log`."""
    return ["strace", "--follow-forks", "--seccomp-bpf", "--trace=execve", "--string-limit=4096",
            "--output-append-mode", f"--output={log}"]


def secret_files(directory: pathlib.Path) -> list[pathlib.Path]:
    return [path for pattern in SECRET_FILES for path in directory.rglob(pattern)]


def check(log: pathlib.Path, files: Iterable[pathlib.Path], configurations: Iterable[pathlib.Path] = ()) -> None:
    """Each of `files` ends with a secret. `configurations` contain one somewhere."""
    files, arguments = list(files), log.read_text()
    assert files and "execve" in arguments, "there is nothing to check"
    readable = [str(path) for path in (*files, *configurations) if path.stat().st_mode & stat.S_IROTH]
    listed = [str(path) for path in files if path.read_text().strip().rpartition(":")[2] in arguments]
    assert not readable + listed, f"world-readable: {readable}; in the process list: {listed}"
