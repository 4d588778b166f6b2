"""The machines of the replica guide, configured with its samples as printed."""

import asyncio
import json
import os
import pathlib
import re
import shutil
import signal
import time
from collections.abc import Iterable

from comparison.endpoints import Client, eventually
from driver import irc, machines, page, servers
from driver.machines import Machine
from driver.report import expect
from replication import connectors, deployment
from replication.deployment import CLUSTER, GATEWAY, GUIDE, HOST, SECRET

DEBIAN = ["prosody", "lua-sec", "lua-unbound", "biboumi", "jabber-muc", "ngircd", "openssl", *machines.DEBIAN]
DOMAIN = f"irc.{HOST}"
NODES = {"node1": "10.0.0.11", "node2": "10.0.0.12", "node3": "10.0.0.13"}
GATEWAYS = {"gateway1": "10.0.0.31", "gateway2": "10.0.0.32"}
PROSODY, IRC = "10.0.0.21", "10.0.0.41"
USERS = ("anna", "ben", "cleo", "dirk")
AS_BIBOUMI = ("setpriv", "--reuid=_biboumi", "--regid=_biboumi", "--clear-groups")


class Deployment(deployment.Deployment):
    """Each machine has a directory of its name, in which its programs run."""

    def __init__(self, directory: pathlib.Path, binary: str) -> None:
        super().__init__(directory, binary)
        self.machines: dict[str, Machine] = {}
        self.connectors: dict[str, servers.Program] = {}
        self.node_names: list[str] = []

    def add_machine(self, name: str, address: str, *own_paths: str) -> pathlib.Path:
        home = self.directory / name
        home.mkdir()
        mounts = {path: home / path[1:] for path in own_paths}
        for directory in mounts.values():
            directory.mkdir(parents=True)
        self.machines[name] = Machine(name, address, mounts)
        return home

    def spawn_on(self, machine: str, name: str, *command: object) -> servers.Program:
        self.programs.append(servers.Program(
            name, self.machines[machine].command(*command), self.directory / f"{name}.log",
            cwd=self.directory / machine, env=os.environ | {"HOSTNAME": machine}, umask=0o022))
        return self.programs[-1]

    async def install(self, nodes: int) -> None:
        """Sets up all machines, and starts only the IRC server."""
        self.node_names = list(NODES)[:nodes]
        machines.create_network()
        hosts = "".join(f"{NODES[name]} {name}.internal\n" for name in self.node_names)
        servers.run("mount", "--bind", self.write("hosts", f"127.0.0.1 localhost\n{hosts}"), "/etc/hosts")
        self.install_server()
        self.ircd = irc.Server(self.add_machine("irc", IRC), IRC)
        ircd = self.spawn_on("irc", "ngircd", "/usr/sbin/ngircd", "--nodaemon", "--config", self.ircd.config)
        servers.wait_for_port(IRC, irc.PORT, ircd)

        config = page.sample("Three nodes with TLS", "text", CLUSTER).partition("[[listen.component]]")[0]
        if nodes == 1:
            config = re.sub(r"(?s)\[cluster\].*?\n\n", "", config)
        secret = await self.run("switchyard cluster secret")
        for name in self.node_names:
            self.add_machine(name, NODES[name], "/var/lib")
            self.write(f"{name}/switchyard.toml", config + page.sample(GATEWAY, "toml", GUIDE))
            self.write(f"{name}/cluster.secret", secret).chmod(0o600)
        for name, address in GATEWAYS.items():
            home = self.add_machine(name, address, "/etc/biboumi", "/var/lib/biboumi")
            shutil.chown(home / "var/lib/biboumi", "_biboumi")
        self.install_secret(SECRET)

    def install_server(self) -> None:
        home = self.add_machine("server", PROSODY)
        servers.Authority(home).issue(HOST)
        options = f'component_interfaces = {{ "{PROSODY}" }}\nallow_unencrypted_plain_auth = true\n'
        base = servers.PROSODY.format(dir=home, domain=HOST, address=PROSODY, secure="false")
        base = page.changed(base, {f"{home}/prosody.log": f"{self.directory}/prosody.log"})
        config = self.write("server/prosody.cfg.lua", options + base + page.sample(GATEWAY, "lua", GUIDE))
        (home / "data").mkdir()
        servers.run("prosodyctl", "--config", config, "register", "romeo", HOST, servers.PASSWORD)
        [account] = home.glob("data/*/accounts/romeo.dat")
        for user in USERS:
            shutil.copy(account, account.with_stem(user))

    def install_secret(self, secret: str) -> None:
        for name in [*self.node_names, *GATEWAYS]:
            self.write(f"{name}/components.secret", secret).chmod(0o600)
        config = page.changed(page.sample(GATEWAY, "ini", GUIDE), {"SECRET": secret})
        for name in GATEWAYS:
            shutil.chown(self.directory / name / "components.secret", "_biboumi")
            self.write(f"{name}/etc/biboumi/biboumi.cfg", config)

    async def start_server(self) -> float:
        """Returns the time at which Prosody began to accept components."""
        config = self.directory / "server/prosody.cfg.lua"
        self.prosody = self.spawn_on("server", "prosody", "prosody", "--config", config, "-F")
        await asyncio.to_thread(servers.wait_for_port, PROSODY, 5347, self.prosody)
        listening = time.monotonic()
        await asyncio.to_thread(servers.wait_for_port, PROSODY, 5222, self.prosody)
        return listening

    def launch_nodes(self, names: Iterable[str]) -> None:
        for name in names:
            self.nodes[name] = self.spawn_on(name, name, self.binary, "serve", "--config", "switchyard.toml")

    async def nodes_ready(self) -> None:
        for name in self.node_names:
            await eventually(lambda name=name: self.run_on(name, "switchyard health"))

    async def stop_nodes(self, names: Iterable[str], how: signal.Signals) -> float:
        """Signals them together, and returns the seconds until the last has exited."""
        began, processes = time.monotonic(), [self.nodes[name].process for name in names]
        for process in processes:
            process.send_signal(how)
        for process in processes:
            expect(await asyncio.to_thread(process.wait, 60), 0 if how == signal.SIGTERM else -how)
        return time.monotonic() - began

    def start_connector(self, machine: str, line: str | None = None) -> None:
        line = line or connectors.gateway()
        for absent in NODES.keys() - self.node_names:
            line = page.changed(line, {f"--node {absent}.internal:8888": ""})
        self.connectors[machine] = self.spawn_on(machine, machine, *AS_BIBOUMI, *self.command(line))

    async def start_gateways(self) -> None:
        """Leaves gateway1 active and gateway2 waiting."""
        async def connected() -> None:
            expect(list(await self.uplinks()), [DOMAIN])
        await eventually(connected)
        self.start_connector("gateway1")
        await self.instances(DOMAIN, "active")
        self.start_connector("gateway2")
        await self.instances(DOMAIN, "active", "standby")

    def biboumis(self) -> dict[str, list[int]]:
        """The pids of biboumi on each machine that runs it."""
        return {name: pids for name in GATEWAYS if (pids := self.machines[name].pids("biboumi"))}

    def signal_biboumi(self, how: signal.Signals) -> None:
        [[pid]] = self.biboumis().values()
        os.kill(pid, how)

    async def run_on(self, machine: str, line: str) -> str:
        process = await asyncio.create_subprocess_exec(
            *map(str, self.machines[machine].command(*self.command(line))),
            stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE)
        output, errors = await process.communicate()
        assert process.returncode == 0, f"{line}: {(errors + output).decode()}"
        return output.decode()

    async def query(self, line: str, node: str | None = None) -> dict:
        return json.loads(await self.run_on(node or self.live_nodes()[0], f"{line} --json"))

    async def log_in(self, name: str) -> Client:
        client = Client(HOST)
        await client.log_in(PROSODY, name)
        return client
