"""A machine for each copy of a gateway, and a cut between the nodes and Prosody."""

import contextlib
import os
import pathlib
from collections.abc import Iterator

from driver import machines, servers
from driver.launcher import Launcher
from replication import deployment
from replication.deployment import NODES, PROSODY

DEBIAN = [*deployment.DEBIAN, *machines.DEBIAN]
FIRST_MACHINE = 101
# Only the nodes and Prosody use these ports. On the input hook, a drop gives the sender no error.
PORTS = ", ".join([f"{PROSODY} . 5347", *(f"{address} . 5269" for address in (PROSODY, *NODES.values()))])
CUT = f"""
add table ip cut
add chain ip cut input {{ type filter hook input priority 0; }}
add rule ip cut input ip daddr . tcp dport {{ {PORTS} }} drop
add rule ip cut input ip saddr . tcp sport {{ {PORTS} }} drop
"""


class Machine(machines.Machine):
    """Reaches the servers and nodes, which listen on 127.0.0.0/24 outside it."""

    def boot(self) -> None:
        super().boot()
        self.run("sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet")
        for table, network in (("main", "default"), ("local", "127.0.0.0/24")):
            self.run("ip", "route", "add", "table", table, network, "via", machines.OWN_ADDRESS, "src", self.address)


def create() -> None:
    machines.create_network()
    pathlib.Path(f"/proc/sys/net/ipv4/conf/{machines.BRIDGE}/route_localnet").write_text("1")


def add_machine(launcher: Launcher, connector: str) -> None:
    number = FIRST_MACHINE + len(launcher.machines)
    launcher.machines[connector] = Machine(f"machine{number}", f"10.0.0.{number}")


def power_off(launcher: Launcher, connector: servers.Program) -> None:
    machine = launcher.machines[connector.name]
    pids = machine.pids()
    machine.power_off()
    launcher.kill(connector)
    # This process is init here. jabber-muc would take an orphan that nobody has reaped for a running copy.
    for pid in pids:
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, 0)


@contextlib.contextmanager
def cut_from_server() -> Iterator[None]:
    """Drops the packets of all uplinks and s2s streams, in both directions. Users still reach Prosody."""
    servers.run("nft", CUT)
    try:
        yield
    finally:
        servers.run("nft", "delete table ip cut")
