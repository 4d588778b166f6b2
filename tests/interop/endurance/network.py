"""The deployment of `replicas`, with a machine for each copy of a gateway, and a cut between the nodes and Prosody."""

import contextlib
import os
import pathlib
import signal
from collections.abc import Iterator

from driver import machines, servers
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


class Deployment(deployment.Deployment):
    # Its jabber-muc has a standby.
    scaled = ("bot",)

    def __init__(self, directory: pathlib.Path, binary: str) -> None:
        super().__init__(directory, binary)
        # By the name of the program that runs there.
        self.machines: dict[str, Machine] = {}
        machines.create_network()
        pathlib.Path(f"/proc/sys/net/ipv4/conf/{machines.BRIDGE}/route_localnet").write_text("1")

    def add_machine(self, program: str) -> None:
        number = FIRST_MACHINE + len(self.machines)
        self.machines[program] = Machine(f"machine{number}", f"10.0.0.{number}")

    def spawn(self, name: str, *command: object, **options: object) -> servers.Program:
        if machine := self.machines.get(name):
            command = tuple(machine.command("env", f"--chdir={self.directory}", *command))
        return super().spawn(name, *command, **options)

    def start_database(self) -> None:
        super().start_database()
        with (self.directory / "postgresql/pg_hba.conf").open("a") as rules:
            print("host all all 10.0.0.0/24 trust", file=rules)
        self.programs[-1].process.send_signal(signal.SIGHUP)

    def power_off(self, program: servers.Program) -> None:
        machine = self.machines[program.name]
        pids = machine.pids()
        self.killed.append(program)
        machine.power_off()
        program.process.wait()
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
