"""The guides' nodes and gateways as containers with systemd, on the bridge of the other machines."""

import asyncio
import pathlib
import subprocess
from collections.abc import Iterable

from driver import irc, machines, servers
from replication.deployment import direct_biboumi

from .deployment import (
    BIBOUMI_CONFIG,
    DATABASE,
    DOMAIN,
    GATEWAYS,
    IRC,
    NODES,
    WORKSTATION,
    GuideDeployment,
    install_package,
)

ADDRESSES = NODES | GATEWAYS | {"node4": "10.0.0.14", "db": DATABASE}


class Container:
    """Connects a running container that has no network yet."""

    def __init__(self, name: str, address: str) -> None:
        self.name, number = name, int(address.rpartition(".")[2])
        self.port = f"port{number}"
        network = servers.run("docker", "inspect", "--format={{.NetworkSettings.SandboxKey}}", name).strip()
        self.in_network = ["nsenter", f"--net={network}"]
        servers.run("ip", "link", "add", "name", self.port, "master", machines.BRIDGE, "up", "type", "veth", "peer",
                    "name", "eth0", "address", f"02:00:00:00:00:{number:02x}", "netns", network)
        servers.run(*self.in_network, "ip", "address", "add", f"{address}/24", "dev", "eth0")
        servers.run(*self.in_network, "ip", "link", "set", "eth0", "up")

    def run(self, script: str, given: bytes = b"") -> bytes:
        command = ["docker", "exec", "--interactive", "--workdir=/root", self.name, "bash", "-ec", script]
        done = subprocess.run(command, input=given, capture_output=True, check=False)
        assert done.returncode == 0, f"{self.name}: {script}: {(done.stdout + done.stderr).decode()[-1000:]}"
        return done.stdout

    def power_off(self) -> None:
        servers.run("ip", "link", "delete", self.port)
        servers.run("docker", "kill", self.name)


class PackagedDeployment(GuideDeployment):
    """Runs the guides' commands with the real apt and systemctl."""

    def __init__(self, directory: pathlib.Path, binary: str, prefix: str) -> None:
        super().__init__(directory, binary)
        self.prefix = prefix
        self.containers: dict[str, Container] = {}

    def create_machines(self, nodes: int) -> None:
        self.node_names = list(NODES)[:nodes]
        install_package(self.binary)
        machines.create_network()
        self.install_server()
        self.ircd = irc.Server(self.add_machine("irc", IRC), IRC)
        ircd = self.spawn_on("irc", "ngircd", "/usr/sbin/ngircd", "--nodaemon", "--config", self.ircd.config)
        servers.wait_for_port(IRC, irc.PORT, ircd)
        self.add_machine("workstation", WORKSTATION)
        for name in [*self.node_names, *GATEWAYS]:
            self.attach(name, revision=1)
        for name in GATEWAYS:
            self.containers[name].run("apt install ./switchyard_*.deb; mkdir -p /etc/biboumi")
            self.append(name, BIBOUMI_CONFIG, direct_biboumi(DOMAIN))

    def attach(self, name: str, revision: int, suffix: str = "") -> None:
        self.containers[name] = Container(self.prefix + name + suffix, ADDRESSES[name])
        self.append(name, "/etc/hosts", "".join(f"{ip} {host}.internal\n" for host, ip in ADDRESSES.items()))
        self.append(name, "/etc/hosts", "".join(f"{ADDRESSES[node]} cluster.internal\n" for node in [*NODES, "node4"]))
        self.containers[name].run(f"cp /packages/*-{revision}_*.deb .")

    def append(self, machine: str, path: str, text: str) -> None:
        if machine in self.containers:
            self.containers[machine].run(f"cat >>{path}", text.encode())
        else:
            super().append(machine, path, text)

    def copy(self, name: str, source: str, targets: Iterable[str]) -> None:
        container = self.containers.get(source)
        contents = container.run(f"cat {name}") if container else self.file(source, name).read_bytes()
        for target in targets:
            self.containers[target].run(f"cat >{name}", contents)

    async def follow(self, machine: str, script: str) -> None:
        await (self.run_on if machine in self.containers else super().follow)(machine, script)

    async def run_on(self, machine: str, line: str) -> str:
        return (await asyncio.to_thread(self.containers[machine].run, line)).decode()

    def live_nodes(self) -> list[str]:
        return self.node_names
