"""The ways in which a program can be connected. In all of them, its user is at Prosody."""

import asyncio
import contextlib
import itertools
import json
import os
import pathlib
import sys
from dataclasses import dataclass

from comparison.topology import NODE_PORT, NODES, PROSODY, SECRET
from driver import servers
from driver.endpoints import body, condition, eventually, kind
from driver.launcher import Launcher

PROGRAMS = pathlib.Path(__file__).with_name("programs.py")
CONNECTOR_PORTS = itertools.count(6000)


@dataclass(frozen=True)
class Setup:
    name: str
    copies: int = 1
    has_connector: bool = False
    # The connector runs the program.
    runs_command: bool = False

    def domain(self, scenario):
        return f"{scenario}-{self.name}.{PROSODY.domain}"


DIRECT, DECLARED, STANDBY = Setup("direct"), Setup("declared"), Setup("standby", copies=2)
CONNECTOR = Setup("connector", has_connector=True)
COMMAND, COMMANDS = Setup("command", 1, True, True), Setup("commands", 2, True, True)


class Service:
    """The copies of one program, and a user who talks to them."""

    def __init__(self, deployment, setup, scenario, starting):
        self.deployment, self.setup, self.starting = deployment, setup, starting
        self.domain = setup.domain(scenario)
        self.notes = deployment.directory / f"{self.domain}.notes"
        self.notes.touch()
        self.user, self.launcher = None, Launcher(deployment.directory, deployment.binary)

    def noted(self, event):
        """The process id for each time that a copy has noted the event."""
        return [int(line.split()[1]) for line in self.notes.read_text().splitlines() if line.startswith(f"{event} ")]

    async def start(self, library, restarts=False):
        """With `restarts`, a supervisor starts each copy again when it exits."""
        for number in range(self.setup.copies):
            await self.start_copy(library, number, restarts)

    async def start_copy(self, library, number, restarts=False):
        host, port = (PROSODY.address, 5347) if self.setup == DIRECT else (list(NODES.values())[number], NODE_PORT)
        connector = ["--node", f"{host}:{port}"]
        if self.setup.has_connector:
            host, port, secret = "127.0.0.1", next(CONNECTOR_PORTS), self.notes.with_suffix(f".secret{number}")
            secret.write_text(SECRET)
            connector += ["--listen", f"{host}:{port}", "--password-file", secret]
        program = [sys.executable, PROGRAMS, library, self.domain, host, port, self.notes, self.user.jid]
        async with self.starting:
            if self.setup.runs_command:
                self.launcher.start_connector(self.domain, *connector, "--domain", self.domain, "--", *program)
            else:
                if self.setup.has_connector:
                    proxy = self.launcher.start_connector(self.domain, *connector)
                    await asyncio.to_thread(servers.wait_for_port, host, port, proxy)
                supervisor = ["sh", "-c", 'while :; do "$@"; sleep 0.5; done', "-"] if restarts else []
                self.launcher.spawn(self.domain, *supervisor, *program)

            async def is_up():
                if self.setup.runs_command and number:
                    assert (await self.status())["standbys"], "there is no standby"
                else:
                    assert len(self.noted("connected")) > number, "it has not connected"
            await eventually(is_up)

    async def status(self):
        output = await self.deployment.run(f"switchyard status --json --api {NODES['sy3']}:7381", may_fail=True)
        return next(row for row in json.loads(output)["domains"] if row["domain"] == self.domain)

    def signal(self, number):
        """Signals the first copy."""
        os.kill(self.noted("connected")[0], number)

    def say(self, text):
        return self.user.post("message", self.domain, f"<body>{text}</body>", type="chat")

    def replies(self):
        return [it for it in self.user.received if body(it) and not condition(it)]

    def bounces(self):
        return [it for it in self.user.received if kind(it) == "message" and condition(it)]

    async def wait(self, is_done, seconds=45):
        """Returns also if the time is up, so that the comparison shows what is missing."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.user.until(is_done), seconds)

    async def outcome(self, expected):
        """Waits for the expected number of replies, and returns what the user has suffered."""
        await self.wait(lambda: len(self.replies()) >= expected)
        return {"missing replies": max(0, expected - len(self.replies())), "bounces": len(self.bounces())}
