"""Measures Prosody's CPU time for a user's stanza to a component, with and without the module."""

import asyncio
import functools
import pathlib
import statistics
import time
import xml.etree.ElementTree as ET

from conditions.deployment import STEP_SECONDS, within
from driver.endpoints import Client, element

from .deployment import DOMAIN, PLAIN, MockNode, ProsodyDeployment, user

LIMIT = 0.15
ROUNDS = 21
CONTENT = {"message": element("body", "x" * 100), "presence": element("status", "x" * 100)}


class PromptNode(MockNode):
    def take(self, stanza: ET.Element) -> None:
        requests = self.requests
        super().take(stanza)
        if self.requests > requests:
            self.acknowledge()


def cpu_seconds(pid: int) -> float:
    return int(pathlib.Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9


async def cost(pid: int, romeo: Client, node: PromptNode, name: str, count: int, rate: int | None) -> float:
    """The CPU seconds for each of `count` stanzas, including their acknowledgement."""
    before, began, expected = cpu_seconds(pid), time.monotonic(), len(node.received) + count
    for number in range(count):
        if rate:
            await asyncio.sleep(began + number / rate - time.monotonic())
        romeo.post(name, node.jid, CONTENT[name])
    await within(STEP_SECONDS, "the stanzas", node.until(lambda: len(node.received) >= expected))
    # Longer than the module waits with its last request.
    await asyncio.sleep(0.4)
    return (cpu_seconds(pid) - before) / count


async def measure(name: str, count: int, rate: int | None, deployment: ProsodyDeployment) -> str:
    """Alternates between two components of one process, so that other load affects both alike."""
    await deployment.start_prosody()
    [pid] = deployment.server.pids()
    romeo = await user()
    nodes = await PromptNode(PLAIN, announces=False).log_in(), await PromptNode(DOMAIN).log_in()
    rounds = [[await cost(pid, romeo, node, name, count, rate) for node in nodes] for _ in range(ROUNDS)]
    assert nodes[1].requests >= ROUNDS, "the module has requested too few acknowledgements"
    added = statistics.median(acknowledged / plain for plain, acknowledged in rounds) - 1
    result = f"the module adds {added:.1%} to {statistics.median(plain for plain, _ in rounds) * 1e6:.0f} µs"
    assert added <= LIMIT, result
    return result


CASES = {
    "cpu-burst": functools.partial(measure, "message", 5000, None),
    "cpu-presence": functools.partial(measure, "presence", 5000, None),
    "cpu-steady": functools.partial(measure, "message", 200, 100),
}
