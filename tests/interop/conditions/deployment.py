"""Nodes on machines of their own, two name servers, and the faults of their network."""

import asyncio
import contextlib
import http.client
import json
import os
import pathlib
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import TypeVar

from driver import machines, servers
from driver.component import Component
from driver.endpoints import body, element, eventually
from driver.launcher import API_PORT, Launcher, output_of
from driver.machines import Machine
from driver.report import expect

from .mocks import NameServer

DEBIAN = machines.DEBIAN
NODES = ("node1", "node2", "node3")
# The workstation is equally far from all others, so glibc keeps the order of their addresses for it (RFC 3484).
ADDRESSES = {"node1": "10.0.0.11", "node2": "10.0.0.12", "node3": "10.0.0.13", "gateway": "10.0.0.21",
             "workstation": "10.0.0.130"}
NAME_SERVERS = ("10.0.0.53", "10.0.0.54")
DEAD = "10.0.0.66"
PEER_PORT, HTTP_PORT, COMPONENT_PORT = 7371, 7391, 8888
SECRET = "the secret of this test, in its own namespaces"
# For a step that takes a few seconds on an idle machine.
STEP_SECONDS = 45

CONFIG = f"""
[node]
name = "{{name}}"
data_dir = "{{name}}"

[cluster]
name = "test"
listen = "0.0.0.0:{PEER_PORT}"
advertise = "{{host}}:{PEER_PORT}"
secret_file = "secret"
{{peers}}

[api]
listen = "0.0.0.0:{API_PORT}"
insecure = true
tokens = [{{{{ role = "admin", token_file = "token" }}}}]

[http]
listen = "0.0.0.0:{HTTP_PORT}"

[[listen.component]]
port = {COMPONENT_PORT}
password_file = "secret"
"""


class Deployment(Launcher):
    """Without `has_faults`, the methods that drop packets or limit a line do nothing."""

    def __init__(self, directory: pathlib.Path, binary: str, has_faults: bool) -> None:
        super().__init__(directory, binary, dict(ADDRESSES))
        self.has_faults = has_faults
        # Whether the configurations name the nodes by host name, or by IP address.
        self.uses_names = True
        machines.create_network()
        self.records = {f"{name}.example": [address] for name, address in ADDRESSES.items()}
        self.name_servers = [NameServer(address, self.records) for address in NAME_SERVERS]
        self.write("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n")
        # Without this, glibc would move an address that is nearer to the client ahead of the dead one.
        self.write("gai.conf", f"precedence ::ffff:{DEAD}/128 100\n")
        self.resolve_with(*NAME_SERVERS)
        for name in ("nsswitch.conf", "gai.conf", "resolv.conf"):
            servers.run("mount", "--bind", directory / name, f"/etc/{name}")
        self.write("secret", SECRET).chmod(0o600)
        self.write("token", "0123456789abcdef").chmod(0o600)

    def resolve_with(self, *name_servers: str, options: str = "") -> None:
        """Writes the resolv.conf of all machines."""
        lines = [f"nameserver {address}\n" for address in name_servers]
        self.write("resolv.conf", "".join(lines) + (options and f"options {options}\n"))

    def machine(self, name: str) -> Machine:
        if name not in self.machines:
            self.machines[name] = Machine(name, ADDRESSES[name])
        return self.machines[name]

    def silence(self, *addresses: str) -> None:
        """Drops all packets between these addresses and the machines."""
        if self.has_faults:
            servers.run("nft", f"add element bridge faults off {{ {', '.join(addresses)} }}")

    async def add_dead_address(self, *names: str) -> None:
        """Gives each name a first address that responds to ARP and drops everything else."""
        if not self.has_faults:
            return
        Machine("dead", DEAD).power_off()
        for name in names:
            self.records[name].insert(0, DEAD)
            await self.expect_first_address(name, DEAD)

    async def expect_first_address(self, name: str, address: str) -> None:
        found = await output_of(self.machine("workstation").command("getent", "ahostsv4", name))
        expect(found.split()[0], address)

    def limit_line(self, name: str, rate: str) -> None:
        """Limits both directions between a machine and the others. The test reaches it by a second, fast line."""
        machine = self.machine(name)
        port, network = f"direct{machine.number}", f"10.1.{machine.number}"
        servers.run("ip", "link", "add", "name", port, "up", "type", "veth", "peer", "name", "eth1",
                    "netns", machine.holder.pid)
        servers.run("ip", "address", "add", f"{network}.1/24", "dev", port)
        machine.run("ip", "address", "add", f"{network}.2/24", "dev", "eth1")
        machine.run("ip", "link", "set", "eth1", "up")
        self.addresses = {**self.addresses, name: f"{network}.2"}
        if self.has_faults:
            shaper = ["root", "tbf", "rate", rate, "burst", "4kb", "latency", "400ms"]
            servers.run("tc", "qdisc", "add", "dev", machine.port, *shaper)
            machine.run("tc", "qdisc", "add", "dev", "eth0", *shaper)

    def host(self, name: str) -> str:
        return f"{name}.example" if self.uses_names else ADDRESSES[name]

    def configure(self, name: str, peers: str, more: str = "") -> None:
        self.write(f"{name}.toml", CONFIG.format(name=name, host=self.host(name), peers=peers) + more)

    def start(self, name: str) -> None:
        self.start_node(name, f"{name}.toml", self.machine(name).command())

    async def form(self, names: Sequence[str] = NODES, more: str = "") -> None:
        """Starts a cluster, with `more` at the end of each configuration."""
        members = json.dumps([f"{name}={self.host(name)}:{PEER_PORT}" for name in names])
        for name in names:
            self.configure(name, f"members = {members}", more)
            self.start(name)
        await self.ready(*names)

    async def join(self, name: str, seed: str, seconds: float = STEP_SECONDS) -> None:
        self.configure(name, f'seeds = ["{seed}:{PEER_PORT}"]')
        self.start(name)
        await self.ready(name, seconds=seconds)

    async def get(self, node: str, path: str) -> tuple[int, str]:
        def request() -> tuple[int, str]:
            with contextlib.closing(http.client.HTTPConnection(self.addresses[node], HTTP_PORT, timeout=10)) as client:
                client.request("GET", path)
                response = client.getresponse()
                return response.status, response.read().decode()
        try:
            return await asyncio.to_thread(request)
        except OSError as error:
            return 0, str(error)

    async def ready(self, *nodes: str, seconds: float = STEP_SECONDS) -> None:
        async def check() -> None:
            for node in nodes:
                if self.nodes[node] in self.exited():
                    raise ChildProcessError(f"{node} has exited")
                status, reasons = await self.get(node, "/readyz")
                assert status == 200, f"{node} is not ready: {reasons}"
        await eventually(check, seconds)

    async def leader(self) -> str:
        """The live node that leads with a quorum. Fails if there is none."""
        for node in self.live_nodes():
            if "\nswitchyard_raft_is_leader 1\n" in (await self.get(node, "/metrics"))[1]:
                return node
        raise AssertionError("no node leads")

    async def follower(self) -> str:
        return max(set(self.live_nodes()) - {await eventually(self.leader)})

    async def status(self, host: str) -> dict:
        """The output of `status --api` on the workstation."""
        line = f"switchyard status --json --token-file {self.directory}/token --api http://{host}:{API_PORT}"
        self.machine("workstation")
        return json.loads(await within(STEP_SECONDS, "status to end", self.run_on("workstation", line)))

    async def log_in(self, node: str, domain: str) -> Component:
        async def attempt() -> Component:
            component = Component(domain)
            try:
                await component.connect((self.addresses[node], COMPONENT_PORT), SECRET)
            except ConnectionError as error:
                raise AssertionError(f"{domain} cannot log in at {node}: {error}") from None
            return component
        return await within(STEP_SECONDS + 10, f"{domain} to log in at {node}", eventually(attempt, STEP_SECONDS))

    async def connect_pair(self, first: str, second: str) -> tuple[Component, Component]:
        """Logs a component in at each node, which needs a quorum, and sends a message each way."""
        one, other = await self.log_in(first, "one.example"), await self.log_in(second, "other.example")
        for sender, receiver, node in ((one, other, first), (other, one, second)):
            await self.routes(node, receiver.domain)
            send(sender, receiver.domain, "hello")
            expect(await next_body(receiver), "hello")
        return one, other

    async def routes(self, node: str, domain: str) -> None:
        async def check() -> None:
            status, reasons = await self.get(node, f"/readyz/{domain}")
            assert status == 200, f"{node} does not reach {domain}: {reasons}"
        await eventually(check, STEP_SECONDS)


Result = TypeVar("Result")
# Returns what it has observed.
Case = Callable[[Deployment], Awaitable[str]]


async def within(seconds: float, what: str, step: Awaitable[Result]) -> Result:
    try:
        return await asyncio.wait_for(step, seconds)
    except TimeoutError:
        raise AssertionError(f"waited {seconds} s for {what}") from None


async def timed(step: Awaitable[object]) -> str:
    began = time.monotonic()
    await step
    return f"{time.monotonic() - began:.1f} s"


def send(sender: Component, to: str, text: str) -> None:
    sender.send(element("message", element("body", text), sender=sender.domain, to=to, id=os.urandom(8).hex()))


async def next_body(receiver: Component, seconds: float = STEP_SECONDS) -> str:
    stanza = await within(seconds, f"a message for {receiver.domain}", receiver.receive(lambda _: True))
    assert stanza.get("type") != "error", f"a message bounced: {''.join(stanza.itertext())[-300:]}"
    return body(stanza)
