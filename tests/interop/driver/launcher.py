"""Starts, queries and stops the nodes, connectors and other programs of a run."""

import asyncio
import contextlib
import json
import os
import pathlib
import shlex
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import NoReturn, TypeVar

from . import servers
from .endpoints import eventually
from .machines import Machine
from .report import Report, expect
from .servers import Program

API_PORT = 7381
STOP_SECONDS = 60


class Launcher:
    """Programs run in `directory` and log there. A subclass adds the configuration and the servers of a deployment."""

    def __init__(self, directory: pathlib.Path, binary: str, addresses: Mapping[str, str] | None = None) -> None:
        """`addresses` has the IP address of each node's API. Any other node is queried on the machine of its name."""
        self.directory, self.binary, self.addresses = directory, binary, addresses or {}
        self.programs: list[Program] = []
        # The programs that the test has ended on purpose.
        self.ended: list[Program] = []
        # The latest process of each node.
        self.nodes: dict[str, Program] = {}
        self.machines: dict[str, Machine] = {}

    def write(self, name: str, text: str) -> pathlib.Path:
        path = self.directory / name
        path.write_text(text)
        return path

    def spawn(self, name: str, *command: object, **options: object) -> Program:
        """`options` are those of `subprocess.Popen`."""
        program = Program(name, command, self.directory / f"{name}.log", **{"cwd": self.directory} | options)
        self.programs.append(program)
        return program

    def start_node(
        self, name: str, config: pathlib.Path | str, wrapper: Sequence[object] = (), **options: object,
    ) -> Program:
        self.nodes[name] = self.spawn(name, *wrapper, self.binary, "serve", "--config", config, **options)
        return self.nodes[name]

    def start_connector(self, name: str, *arguments: object, wrapper: Sequence[object] = ()) -> Program:
        return self.spawn(name, *wrapper, self.binary, "connect", *arguments)

    def kill(self, program: Program) -> None:
        self.ended.append(program)
        program.process.kill()
        program.process.wait()

    async def stop(self, *programs: Program, how: signal.Signals = signal.SIGTERM,
                   seconds: float = STOP_SECONDS) -> list[int]:
        """Signals the programs together, and returns their exit statuses. Kills those that outlast `seconds`."""
        self.ended.extend(programs)
        for program in programs:
            program.process.send_signal(how)
        deadline = time.monotonic() + seconds
        for program in programs:
            while program.process.poll() is None:
                if time.monotonic() > deadline:
                    program.process.kill()
                await asyncio.sleep(0.02)
        return [program.process.returncode for program in programs]

    def exited(self) -> list[Program]:
        """The programs that have ended by themselves."""
        return [program for program in self.programs
                if program.process.poll() is not None and program not in self.ended]

    def live_nodes(self) -> list[str]:
        return [name for name, node in self.nodes.items() if node.process.poll() is None]

    def command(self, line: str) -> list[str]:
        """The arguments of a `switchyard` command line."""
        program, *arguments = shlex.split(line.replace("\\\n", ""))
        expect(program, "switchyard")
        return [self.binary, *arguments]

    async def run(self, line: str, may_fail: bool = False) -> str:
        """Runs a `switchyard` command line and returns its output."""
        return await output_of(self.command(line), may_fail)

    async def run_on(self, machine: str, line: str) -> str:
        return await output_of(self.machines[machine].command(*self.command(line)))

    async def query(self, line: str, node: str | None = None) -> dict:
        node = node or self.live_nodes()[0]
        if node in self.addresses:
            return json.loads(await self.run(f"{line} --json --api {self.addresses[node]}:{API_PORT}"))
        return json.loads(await self.run_on(node, f"{line} --json"))

    async def leader(self) -> str | None:
        return (await self.query("switchyard cluster status"))["leader"]

    async def uplinks(self, node: str | None = None) -> dict[str, str]:
        """The node of each open uplink, by domain."""
        streams = (await self.query("switchyard s2s status", node))["streams"]
        return {stream["own"]: stream["node"] for stream in streams
                if (stream["direction"], stream["state"]) == ("uplink", "open")}

    async def rows(self, domain: str, node: str | None = None) -> list[dict]:
        return (await self.query(f"switchyard components --domain {domain}", node))["components"]

    async def instances(self, domain: str, *roles: str) -> list[str]:
        """Waits until every live node lists the same instances on live nodes, with these roles. Sorted by role."""
        async def check() -> list[str]:
            views = []
            for node in self.live_nodes():
                rows = await self.rows(domain, node)
                views.append(sorted((row["role"], row["instance"], row["node"]) for row in rows))
                expect(tuple(role for role, _, _ in views[-1]), roles)
                expect(views[-1], views[0])
                expect({row["node"] for row in rows} - set(self.live_nodes()), set())
            return [instance for _, instance, _ in views[0]]
        return await eventually(check)

    def show_logs(self) -> None:
        for log, name in {program.log: program.name for program in self.programs}.items():
            print(f"--- the end of the log of {name}\n{servers.tail(log)}", file=sys.stderr)

    def close(self) -> None:
        """Kills the process group of each program that still runs."""
        for program in reversed(self.programs):
            if program.process.poll() is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(program.process.pid, signal.SIGKILL)
                self.kill(program)


AnyLauncher = TypeVar("AnyLauncher", bound=Launcher)


async def output_of(command: Sequence[object], may_fail: bool = False) -> str:
    arguments = list(map(str, command))
    process = await asyncio.create_subprocess_exec(
        *arguments, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE)
    output, errors = await process.communicate()
    assert may_fail or process.returncode == 0, f"{shlex.join(arguments)}: {(errors + output).decode()}"
    return output.decode()


@contextlib.contextmanager
def workspace(name: str, logs: pathlib.Path | None = None) -> Iterator[pathlib.Path]:
    """A temporary directory that every user can enter. At the end, its logs are copied to `logs`."""
    # A server that has left its process group can still be writing there.
    with tempfile.TemporaryDirectory(prefix=f"switchyard-{name}-", ignore_cleanup_errors=True) as temporary:
        directory = pathlib.Path(temporary)
        directory.chmod(0o755)
        try:
            yield directory
        finally:
            if logs:
                logs.mkdir(parents=True, exist_ok=True)
                for log in directory.glob("*.log"):
                    shutil.copy(log, logs)


def run_checks(name: str, create: Callable[[pathlib.Path], AnyLauncher],
               checks: Callable[[AnyLauncher, Report], Awaitable[None]]) -> NoReturn:
    """Runs a script's checks inside the namespaces of `apart`, shows the logs after a failure, and exits."""
    servers.run("ip", "link", "set", "lo", "up")
    report, has_passed = Report(), False
    with workspace(name) as directory, contextlib.closing(create(directory)) as launcher:
        try:
            asyncio.run(checks(launcher, report))
            has_passed = report.passed > 0 and not report.failed
        finally:
            if not has_passed:
                launcher.show_logs()
    print(f"{report.passed} passed, {report.failed} failed")
    sys.exit(0 if has_passed else 1)
