"""A real terminal: tmux, with a shell in it."""

import os
import subprocess


class Terminal:
    def __init__(self, directory, columns, rows):
        self.socket = directory / "tmux"
        self.tmux("new-session", "-d", "-x", columns, "-y", rows, "sh")

    def tmux(self, *arguments):
        command = ["tmux", "-u", "-f", os.devnull, "-S", self.socket, *map(str, arguments)]
        environment = {"PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8"}
        return subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout

    def press(self, *keys):
        self.tmux("send-keys", *keys)

    def resize(self, columns, rows):
        self.tmux("resize-window", "-x", columns, "-y", rows)

    def text(self):
        return self.tmux("capture-pane", "-p")

    def styled(self):
        """The text with the escape sequences of its colours."""
        return self.tmux("capture-pane", "-p", "-e")

    def ask(self, variables):
        return self.tmux("display-message", "-p", variables).strip()

    def close(self):
        self.tmux("kill-server")
