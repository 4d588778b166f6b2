"""A machine behind a slow line. Each transfer takes longer than a keepalive or a lease allows for a response."""

import asyncio
import contextlib
import os
import resource
import socket
import sys

from driver import component, servers
from driver.endpoints import eventually
from driver.report import expect

from . import gateway
from .deployment import ADDRESSES, COMPONENT_PORT, NODES, SECRET, Case, Deployment, next_body, send, timed

RATE, BYTES_PER_SECOND = "160kbit", 20_000
BURST, MESSAGE_BYTES = 30, 30_000
LARGE_BYTES = 250_000
COMPONENTS, MIN_SNAPSHOT_BYTES = 1_500, 300_000


def time_limit(size: int) -> float:
    return 30 + 2 * size / BYTES_PER_SECOND


def noise(size: int) -> str:
    return os.urandom(size // 2).hex()


async def link(deployment: Deployment) -> str:
    deployment.uses_names = False
    await deployment.form()
    near, far = await eventually(deployment.leader), await deployment.follower()
    deployment.limit_line(far, RATE)
    sender, receiver = await deployment.connect_pair(near, far)
    texts = [noise(MESSAGE_BYTES) for _ in range(BURST)]
    for text in texts:
        send(sender, receiver.domain, text)

    async def all_arrive() -> None:
        assert not sender.unclaimed, f"{len(sender.unclaimed)} messages bounced"
        assert len(receiver.unclaimed) >= BURST, f"{len(receiver.unclaimed)} of {BURST} messages arrived"
    took = await timed(eventually(all_arrive, time_limit(BURST * MESSAGE_BYTES)))
    send(sender, receiver.domain, "last")
    for number, text in enumerate([*texts, "last"]):
        assert await next_body(receiver) == text, f"message {number} is not the one that was sent"
    return f"{BURST} messages arrive in {took}"


def log_in(domain: str) -> socket.socket:
    stream = socket.create_connection((ADDRESSES["node1"], COMPONENT_PORT), timeout=30)
    component.authenticate(stream, domain, SECRET)
    return stream


async def snapshot(deployment: Deployment) -> str:
    deployment.uses_names = False
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with contextlib.ExitStack() as stack:
        # A node writes its first snapshot after thousands of log entries, each with an fsync.
        data = deployment.directory / "node1"
        data.mkdir()
        servers.run("mount", "-t", "tmpfs", "-o", "mode=700", "tmpfs", data)
        stack.callback(servers.run, "umount", "--lazy", data)
        await deployment.form(NODES[:1])

        def fill() -> None:
            for _ in range(COMPONENTS):
                stack.enter_context(log_in(".".join([noise(60), noise(60), noise(60), "example"])))
            for number in range(10_000):
                if (data / "snapshot").exists():
                    return
                log_in(f"brief{number}.example").close()
        await asyncio.to_thread(fill)
        size = (data / "snapshot").stat().st_size
        assert size > MIN_SNAPSHOT_BYTES, f"the snapshot has only {size} bytes"
        deployment.limit_line("node2", RATE)
        took = await timed(deployment.join("node2", deployment.host("node1"), time_limit(size)))
        assert (deployment.directory / "node2/snapshot").exists(), "the node has joined without a snapshot"
    return f"a node receives {size} bytes and is ready in {took}"


async def connector(deployment: Deployment, inbound: int, outbound: int) -> str:
    deployment.uses_names = False
    await deployment.form(more=f'[[component]]\ndomain = "{gateway.DOMAIN}"\npassword_file = "secret"\n')
    deployment.limit_line("gateway", RATE)
    nodes = ",".join(f"{deployment.host(node)}:{COMPONENT_PORT}" for node in NODES)
    deployment.start_connector(
        "connector", "--password-file", "secret", "--node", nodes, "--domain", gateway.DOMAIN,
        "--", sys.executable, "-m", gateway.__name__, wrapper=deployment.machine("gateway").command())
    user = await deployment.log_in("node2", "user.example")
    await deployment.routes("node2", gateway.DOMAIN)
    processes = set()

    async def exchange(inbound: int, outbound: int) -> None:
        send(user, gateway.DOMAIN, f"{outbound} {noise(inbound)}")
        process, received, padding = (await next_body(user, time_limit(inbound + outbound))).split(" ")
        expect((int(received), len(padding)), (inbound, outbound))
        processes.add(process)

    await exchange(0, 0)
    took = await timed(exchange(inbound, outbound))
    await exchange(0, 0)
    assert len(processes) == 1, "the gateway was restarted"
    return f"the message arrives in {took}"


CASES: dict[str, Case] = {
    "line-snapshot": snapshot,
    "line-link": link,
    "line-to-gateway": lambda deployment: connector(deployment, LARGE_BYTES, 0),
    "line-from-gateway": lambda deployment: connector(deployment, 0, LARGE_BYTES),
}
