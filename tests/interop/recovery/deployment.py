"""The machines of the cluster and gateway guides, configured with their samples as printed."""

import asyncio
import json
import os
import pathlib
import re
import shlex
import shutil
import signal
import time
from collections.abc import Iterable

from driver import irc, machines, page, servers
from driver.endpoints import Client, eventually
from driver.launcher import Launcher, output_of
from driver.machines import Machine
from driver.report import expect
from driver.units import Unit
from replication.connectors import DEPLOY, ENVIRONMENT_FILE
from replication.deployment import HOST, direct_biboumi, prosody_component

from . import database

DEBIAN = ["prosody", "lua-sec", "lua-unbound", "biboumi", "jabber-muc", "ngircd", "openssl",
          *database.DEBIAN, *machines.DEBIAN]
DOMAIN = f"irc.{HOST}"
NODES = {"node1": "10.0.0.11", "node2": "10.0.0.12", "node3": "10.0.0.13"}
GATEWAYS = {"gateway1": "10.0.0.31", "gateway2": "10.0.0.32"}
WORKSTATION, PROSODY, IRC, DATABASE = "10.0.0.2", "10.0.0.21", "10.0.0.41", "10.0.0.51"
USERS = ("anna", "ben", "cleo", "dirk")
# The account that checks whether the domain replies.
OBSERVER = "olga"
ACCOUNTS = (*USERS, OBSERVER)
# How long a faulty node gets to respond to an operator.
QUERY_SECONDS = 10
CONNECTOR_PORT = 5348
CONFIG = "/etc/switchyard/switchyard.toml"
PROSODY_CONFIG, BIBOUMI_CONFIG = "/etc/prosody/prosody.cfg.lua", "/etc/biboumi/biboumi.cfg"
GATEWAY_UNIT = "switchyard-gateway@_biboumi"
UNITS = {
    "switchyard": DEPLOY / "switchyard.service",
    GATEWAY_UNIT: DEPLOY / "switchyard-gateway@.service",
    "biboumi": pathlib.Path("/lib/systemd/system/biboumi.service"),
}
# Replaced by a private directory, which every user can reach.
PROGRAMS = pathlib.Path("/usr/local/sbin")


def install_package(binary: str) -> None:
    """Provides the program, its user and its directory, which only these namespaces see."""
    servers.run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", PROGRAMS)
    for name in ("upper", "work"):
        (PROGRAMS / name).mkdir()
    layers = f"lowerdir=/etc,upperdir={PROGRAMS}/upper,workdir={PROGRAMS}/work"
    servers.run("mount", "-t", "overlay", "-o", layers, "overlay", "/etc")
    (PROGRAMS / "switchyard").touch()
    servers.run("mount", "--bind", binary, PROGRAMS / "switchyard")
    os.environ["PATH"] = f"{PROGRAMS}:{os.environ['PATH']}"
    servers.run("sh", "-c", "id switchyard || useradd --system --user-group switchyard")
    pathlib.Path("/etc/switchyard").mkdir(exist_ok=True)


class GuideDeployment(Launcher):
    """Each machine has a directory of its name, in which its programs run."""

    def __init__(self, directory: pathlib.Path, binary: str) -> None:
        super().__init__(directory, binary)
        self.connectors: dict[str, servers.Program] = {}
        self.node_names: list[str] = []
        self.services: dict[tuple[str, str], servers.Program] = {}
        self.is_encrypted = True
        # While this is unset, the guides' commands install files but start nothing.
        self.has_systemctl = False
        # Precedes each of the guides' commands.
        self.wrapper: list[object] = []

    def add_machine(self, name: str, address: str, *own_paths: str) -> pathlib.Path:
        home = self.directory / name
        home.mkdir()
        mounts = {path: home / path[1:] for path in own_paths}
        for directory in mounts.values():
            directory.mkdir(parents=True)
        self.machines[name] = Machine(name, address, mounts)
        return home

    def spawn_on(self, machine: str, name: str, *command: object) -> servers.Program:
        return self.spawn(name, *self.machines[machine].command(*command), cwd=self.directory / machine, umask=0o022)

    def file(self, machine: str, path: str) -> pathlib.Path:
        """A relative path is in the directory where commands run."""
        return self.directory / machine / path.lstrip("/")

    def append(self, machine: str, path: str, text: str) -> None:
        with self.file(machine, path).open("a") as file:
            file.write(text)

    def copy(self, name: str, source: str, targets: Iterable[str]) -> None:
        for target in targets:
            shutil.copy(self.file(source, name), self.file(target, name))

    async def follow(self, machine: str, script: str) -> None:
        """Runs commands of a guide, with stand-ins for apt and systemctl."""
        for part in filter(None, re.split(r"(?m)^((?:systemctl|apt install) .*)\n?", script)):
            if part.startswith("systemctl "):
                if self.has_systemctl or machine == "db":
                    await self.systemctl(machine, *part.split()[1:])
            elif not part.startswith("apt install "):
                command = self.machines[machine].command(*self.wrapper, "sh", "-ec", part)
                await asyncio.to_thread(servers.run, *command, cwd=self.directory / machine, umask=0o022)

    async def systemctl(self, machine: str, *arguments: str) -> None:
        *verb, unit = arguments
        match verb:
            case ["enable", "--now"]:
                self.start_service(machine, unit)
            case ["mask", "--now"]:
                await self.stop_service(machine, unit)
            case ["restart"] if unit == "postgresql":
                await asyncio.to_thread(database.control, self.machines[machine], "restart")
            case ["restart"]:
                await self.stop_service(machine, unit)
                self.start_service(machine, unit)
            case ["reload"] if unit == "switchyard":
                await self.reload(machine)
            case _:
                raise AssertionError(f"no stand-in for systemctl {arguments}")

    def unit(self, machine: str, name: str) -> Unit:
        path = self.file(machine, ENVIRONMENT_FILE)
        files = {ENVIRONMENT_FILE: path.read_text()} if path.exists() else {}
        return Unit(UNITS[name], name.partition("@")[2], machine, files)

    def start_service(self, machine: str, name: str) -> None:
        [command] = self.unit(machine, name).commands("ExecStart")
        program = self.spawn_on(machine, name if name == "biboumi" else machine, *command)
        self.services[machine, name] = program
        if name != "biboumi":
            (self.nodes if name == "switchyard" else self.connectors)[machine] = program

    async def stop_service(self, machine: str, name: str) -> None:
        if program := self.services.pop((machine, name), None):
            expect(await self.stop(program), [0])

    async def reload(self, machine: str) -> None:
        node, unit = self.nodes[machine], self.unit(machine, "switchyard")
        unit.environment["MAINPID"] = str(node.process.pid)
        before = node.log.read_text().count("Configuration reloaded")
        for command in unit.commands("ExecReload"):
            await asyncio.to_thread(self.machines[machine].run, *command)

        async def reloaded() -> None:
            assert node.log.read_text().count("Configuration reloaded") > before, f"{machine} has not reloaded"
        await eventually(reloaded)

    async def reconfigure(self, machine: str, changes: dict[str, str]) -> None:
        config = self.file(machine, CONFIG)
        config.write_text(page.changed(config.read_text(), changes))
        await self.reload(machine)

    async def install(self, nodes: int) -> None:
        """Sets up all machines as the guides do, and starts only the IRC server."""
        self.create_machines(nodes)
        await self.install_cluster()
        await self.encrypt()
        await self.save_secret()
        await self.prepare_database()
        await self.prepare_biboumi()
        await self.declare_gateway()
        for name in GATEWAYS:
            await self.run_gateway(name)

    def create_machines(self, nodes: int) -> None:
        self.node_names = list(NODES)[:nodes]
        # A single node has no cluster certificate.
        self.is_encrypted &= nodes > 1
        install_package(self.binary)
        machines.create_network()
        hosts = "".join(f"{NODES[name]} {name}.internal cluster.internal\n" for name in self.node_names)
        pathlib.Path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{hosts}{DATABASE} db.internal\n")
        self.install_server()
        self.ircd = irc.Server(self.add_machine("irc", IRC), IRC)
        ircd = self.spawn_on("irc", "ngircd", "/usr/sbin/ngircd", "--nodaemon", "--config", self.ircd.config)
        servers.wait_for_port(IRC, irc.PORT, ircd)
        self.add_machine("workstation", WORKSTATION)
        for name in self.node_names:
            state = self.add_machine(name, NODES[name], "/etc/switchyard", "/var/lib") / "var/lib/switchyard"
            state.mkdir(0o700)
            shutil.chown(state, "switchyard")
        for name, address in GATEWAYS.items():
            home = self.add_machine(name, address, "/etc/switchyard", "/etc/biboumi", "/var/lib/biboumi")
            shutil.chown(home / "var/lib/biboumi", "_biboumi")
            self.file(name, ENVIRONMENT_FILE).parent.mkdir()
            self.append(name, BIBOUMI_CONFIG, direct_biboumi(DOMAIN))

    def install_server(self) -> None:
        home = self.add_machine("server", PROSODY, "/etc/prosody")
        servers.Authority(home).issue(HOST)
        shutil.copy(page.PROSODY_MODULE, home)
        options = f'component_interfaces = {{ "{PROSODY}" }}\nallow_unencrypted_plain_auth = true\n'
        base = servers.PROSODY.format(dir=home, domain=HOST, address=PROSODY, secure="false")
        base = page.changed(base, {
            f"{home}/prosody.log": f"{self.directory}/prosody.log", '"roster"': '"admin_shell", "roster"'})
        self.append("server", PROSODY_CONFIG, options + base + prosody_component(DOMAIN))
        (home / "data").mkdir()
        self.machines["server"].run("prosodyctl", "register", "romeo", HOST, servers.PASSWORD)
        [account] = home.glob("data/*/accounts/romeo.dat")
        for user in ACCOUNTS:
            shutil.copy(account, account.with_stem(user))

    async def install_cluster(self) -> None:
        heading = "Three nodes with TLS"
        config = page.sample(heading, "text", page.CLUSTER)
        if len(self.node_names) == 1:
            config = re.sub(r"(?s)\[cluster\].*?\n\n", "", config)
        self.append("workstation", "switchyard.toml", config)
        await self.follow("workstation", page.sample(heading, "sh", page.CLUSTER))
        for name in ("switchyard.toml", "cluster.secret"):
            self.copy(name, "workstation", self.node_names)
        for name in self.node_names:
            await self.follow(name, page.sample(heading, "sh", page.CLUSTER, skip=1))

    async def encrypt(self) -> None:
        heading = "Encrypt component connections"
        for name in self.node_names if self.is_encrypted else ():
            self.append(name, CONFIG, page.sample(heading, "text", page.CLUSTER))
            await self.follow(name, page.inline("systemctl reload", page.CLUSTER))
        await self.follow("workstation", page.sample(heading, "sh", page.CLUSTER))
        self.copy("ca.pem", "workstation", GATEWAYS)

    async def save_secret(self) -> None:
        await self.follow("gateway1", page.sample("Prepare Prosody", "sh", page.GATEWAY))
        self.copy("irc.secret", "gateway1", [*self.node_names, "gateway2"])

    async def prepare_database(self) -> None:
        self.add_machine("db", DATABASE, *database.PATHS)
        await asyncio.to_thread(database.install, self.machines["db"])
        await self.follow("db", page.sample("Prepare the database", "sh", page.GATEWAY))
        self.copy("pgpass", "db", GATEWAYS)

    async def prepare_biboumi(self) -> None:
        for name in GATEWAYS:
            await self.follow(name, page.sample("Prepare biboumi", "sh", page.GATEWAY))
            self.append(name, BIBOUMI_CONFIG, page.sample("Prepare biboumi", "ini", page.GATEWAY))

    async def declare_gateway(self) -> None:
        for name in self.node_names:
            self.append(name, CONFIG, page.sample("Declare the gateway", "toml", page.GATEWAY))
            await self.follow(name, page.sample("Declare the gateway", "sh", page.GATEWAY))

    async def run_gateway(self, machine: str) -> None:
        changes = {} if self.is_encrypted else {" --ca /etc/biboumi/ca.pem": ""}
        environment = page.changed(page.sample("Run the gateway", "ini", page.GATEWAY), changes)
        self.append(machine, ENVIRONMENT_FILE, environment)
        await self.follow(machine, page.sample("Run the gateway", "sh", page.GATEWAY))

    async def start_server(self) -> float:
        """Returns the time at which Prosody began to accept components."""
        self.prosody = self.spawn_on("server", "prosody", "prosody", "-F")
        await asyncio.to_thread(servers.wait_for_port, PROSODY, 5347, self.prosody)
        listening = time.monotonic()
        await asyncio.to_thread(servers.wait_for_port, PROSODY, 5222, self.prosody)
        return listening

    def launch_nodes(self, names: Iterable[str]) -> None:
        for name in names:
            self.start_service(name, "switchyard")

    async def nodes_ready(self) -> None:
        for name in self.node_names:
            await eventually(lambda name=name: self.run_on(name, "switchyard health"))

    async def stop_nodes(self, names: Iterable[str], how: signal.Signals) -> float:
        """Signals them together, and returns the seconds until the last has exited."""
        began = time.monotonic()
        for status in await self.stop(*(self.nodes[name] for name in names), how=how):
            expect(status, 0 if how == signal.SIGTERM else -how)
        return time.monotonic() - began

    def start_gateway(self, machine: str, command: list[str] | None = None, as_root: bool = False) -> None:
        """Starts the gateway's unit, or its connector with another command."""
        if command is None:
            return self.start_service(machine, GATEWAY_UNIT)
        unit = self.unit(machine, GATEWAY_UNIT)
        unit.environment["COMMAND"] = shlex.join(command)
        [line] = unit.lines("ExecStart") if as_root else unit.commands("ExecStart")
        self.connectors[machine] = self.spawn_on(machine, machine, *line)

    async def start_gateways(self) -> None:
        """Leaves gateway1 active and gateway2 waiting."""
        async def connected() -> None:
            expect(list(await self.uplinks()), [DOMAIN])
        await eventually(connected)
        self.start_gateway("gateway1")
        await self.instances(DOMAIN, "active")
        self.start_gateway("gateway2")
        await self.instances(DOMAIN, "active", "standby")

    def biboumis(self) -> dict[str, list[int]]:
        """The pids of biboumi on each machine that runs it."""
        return {name: pids for name in GATEWAYS if (pids := self.machines[name].pids("biboumi"))}

    def signal_biboumi(self, how: signal.Signals) -> None:
        [[pid]] = self.biboumis().values()
        os.kill(pid, how)

    async def output(self, machine: str, *command: str) -> str:
        """What a command prints within `QUERY_SECONDS`, whatever its exit code."""
        return await output_of(self.machines[machine].command("timeout", QUERY_SECONDS, *command), may_fail=True)

    async def status(self, node: str) -> dict:
        """Empty if the node does not respond."""
        return json.loads(await self.output(node, "switchyard", "status", "--json") or "{}")

    async def domain_status(self, node: str) -> dict:
        return next((it for it in (await self.status(node)).get("domains", []) if it["domain"] == DOMAIN), {})

    async def get(self, node: str, path: str) -> tuple[int, str]:
        """The HTTP status and body. The status is 0 if the node does not respond."""
        response = await self.output(node, "curl", "--noproxy", "*", "-w", "%{http_code}", f"127.0.0.1:7391{path}")
        return int(response[-3:] or 0), response[:-3].strip()

    async def log_in(self, name: str) -> Client:
        client = Client(HOST)
        await client.log_in(PROSODY, name)
        return client
