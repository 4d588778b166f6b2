"""Machines as network namespaces on a bridge. Use them inside the namespaces of `apart`, which remove them afterwards.

The bridge drops IP packets but passes ARP, and no link goes down, so a sender learns of a fault only by timeouts."""

import contextlib
import itertools
import os
import pathlib
import signal
import subprocess
from collections.abc import Iterable, Mapping

from . import servers

DEBIAN = ["iproute2", "nftables"]
BRIDGE = "machines"
# The calling process is on the bridge too. Only a power loss separates it from a machine.
OWN_ADDRESS = "10.0.0.1"
FILTER = """
add table bridge faults
add set bridge faults cut { type ipv4_addr . ipv4_addr; }
add chain bridge faults entry { type filter hook prerouting priority 0; }
add rule bridge faults entry ip saddr . ip daddr @cut drop
add set bridge faults off { type ipv4_addr; }
add rule bridge faults entry ip saddr @off drop
add rule bridge faults entry ip daddr @off drop
"""


def create_network() -> None:
    """Creates the bridge for 10.0.0.0/24."""
    servers.run("ip", "link", "set", "lo", "up")
    # Without an address of its own, a bridge changes it as ports come and go.
    servers.run("ip", "link", "add", "name", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
    servers.run("ip", "address", "add", f"{OWN_ADDRESS}/24", "dev", BRIDGE)
    servers.run("nft", FILTER)


class Machine:
    """A host name, an address in 10.0.0.0/24, and `mounts`: directories that replace existing paths on this machine."""

    def __init__(self, name: str, address: str, mounts: Mapping[str, pathlib.Path] | None = None) -> None:
        self.name, self.address, self.mounts = name, address, mounts or {}
        self.number = int(address.rpartition(".")[2])
        self.port = f"port{self.number}"
        self.boot()

    def boot(self) -> None:
        # This process keeps the namespaces. It prints a line once it is in them.
        self.holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "--uts", "sh", "-c", "echo && exec sleep infinity"], stdout=subprocess.PIPE)
        with self.holder.stdout as output:
            assert output.readline(), f"cannot create the namespaces of {self.name}"
        servers.run("ip", "link", "add", "name", self.port, "master", BRIDGE, "up", "type", "veth", "peer",
                    "name", "eth0", "address", f"02:00:00:00:00:{self.number:02x}", "netns", self.holder.pid)
        self.run("hostname", self.name)
        self.run("ip", "address", "add", f"{self.address}/24", "dev", "eth0")
        for link in ("lo", "eth0"):
            self.run("ip", "link", "set", link, "up")
        for path, directory in self.mounts.items():
            self.run("mount", "--bind", directory, path)

    def command(self, *command: object) -> list[object]:
        """Wraps a command so that it runs on this machine, with the same pid and working directory."""
        return ["nsenter", f"--target={self.holder.pid}", "--net", "--mount", "--uts", "--wd=.", *command]

    def run(self, *command: object) -> str:
        return servers.run(*self.command(*command))

    def pids(self, name: str | None = None) -> list[int]:
        """The processes that run on this machine, or only those of the program `name`."""
        network, found = os.readlink(f"/proc/{self.holder.pid}/ns/net"), []
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if os.readlink(process / "ns/net") == network and name in (None, (process / "comm").read_text()[:-1]):
                    found.append(int(process.name))
        return [pid for pid in found if pid != self.holder.pid]

    def power_off(self) -> None:
        """Drops the machine's packets, and then kills its processes."""
        servers.run("nft", f"add element bridge faults off {{ {self.address} }}")
        while pids := self.pids():
            # All are stopped first, so that none reacts to the death of another.
            for number, pid in itertools.product((signal.SIGSTOP, signal.SIGKILL), pids):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, number)

    def power_on(self) -> None:
        """Follows `power_off`. The machine keeps its files, but has no processes and knows no old connection."""
        servers.run("ip", "link", "delete", self.port)
        self.holder.kill()
        self.holder.wait()
        self.boot()
        servers.run("nft", f"delete element bridge faults off {{ {self.address} }}")


def cut(machine: Machine, others: Iterable[Machine]) -> None:
    """Drops the packets between a machine and these others, in both directions."""
    pairs = [f"{machine.address} . {other.address}, {other.address} . {machine.address}" for other in others]
    servers.run("nft", f"add element bridge faults cut {{ {', '.join(pairs)} }}")


def heal() -> None:
    """Ends every cut."""
    servers.run("nft", "flush set bridge faults cut")
