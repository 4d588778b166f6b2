"""A node's fsync does not return."""

import asyncio
import functools
import re
import signal
import time
from collections.abc import Iterable

from driver.disks import Disk
from driver.endpoints import eventually
from driver.report import PATIENCE, expect

from . import placement
from .chat import wait_until_none
from .deployment import DOMAIN, GATEWAY_UNIT, NODES, GuideDeployment
from .trial import Scenario, Trial

# Past the end of the node's lease, the command's lease and `hold`.
LONG_SECONDS = 40
BRIEF_SECONDS = 4


class StallingDeployment(GuideDeployment):
    @functools.cached_property
    def disks(self) -> dict[str, Disk]:
        return {name: Disk() for name in NODES}

    def launch_nodes(self, names: Iterable[str]) -> None:
        for name in names:
            self.disks[name].attach(functools.partial(self.start_service, name, "switchyard"))

    async def stall(self, names: list[str]) -> None:
        """An idle node writes nothing, so the standby registers again. Returns when a node waits for its disk."""
        await self.stop_service("gateway2", GATEWAY_UNIT)
        await self.instances(DOMAIN, "active")
        for name in names:
            self.disks[name].stall()
        self.start_gateway("gateway2")
        await wait_until_none(lambda: [] if any(self.disks[it].is_blocking for it in names) else names, "never sync")


async def names_disk(deployment: GuideDeployment, node: str) -> None:
    code, reasons = await deployment.get(node, "/readyz")
    assert code == 503 and "disk" in reasons, f"/readyz: {code} {reasons}"
    assert re.search(r"(WARN|ERROR).*\b[Dd]isk\b", deployment.nodes[node].log.read_text()), "its log does not"
    status = await deployment.output(node, "switchyard", "status")
    assert "disk" in status, f"its status does not: {status}"


async def holds_nothing(deployment: GuideDeployment, node: str) -> None:
    async def check() -> None:
        for other in placement.others(node):
            rows = await deployment.rows(DOMAIN, other)
            expect(sorted(row["role"] for row in rows if row["node"] != node), ["active", "standby"])
            status = await deployment.output(other, "switchyard", "status")
            assert node in status, f"{other} does not report it: {status}"
        expect(await deployment.output(node, "ss", "-Htn", "state", "established", "dport = :5347"), "")
    await eventually(check)


async def stops(deployment: GuideDeployment, node: str) -> str:
    began = time.monotonic()
    [status] = await deployment.stop(deployment.nodes[node], seconds=PATIENCE)
    measured = f"{time.monotonic() - began:.1f} s, exit code {status}"
    assert status in (0, 1), measured
    return measured


async def long_stall(trial: Trial, role: str, connectors_on: str, together: bool = False, stop: bool = False) -> None:
    deployment = trial.use(StallingDeployment)
    node = (await placement.start(trial, connectors_on, together))[role]
    running = deployment.biboumis()
    await deployment.stall([node])
    trial.note(f"the disk of {node} has stalled")
    await trial.check_service(LONG_SECONDS)
    await trial.check("the node is unready and names its disk", names_disk(deployment, node))
    await trial.check("it has no connector and no uplink, and the others report it", holds_nothing(deployment, node))
    if stop:
        await trial.check("SIGTERM stops it", stops(deployment, node))
    trial.note("the disk works again")
    deployment.disks[node].resume()
    if stop:
        deployment.launch_nodes([node])
    await trial.check("the node returns", trial.all_is_well())
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check_no_harm()


async def brief_stalls(trial: Trial) -> None:
    deployment = trial.use(StallingDeployment)
    await trial.start()

    async def connections() -> object:
        rows = [(it["node"], it["connection"]) for it in await deployment.rows(DOMAIN) if it["role"] == "active"]
        uplinks = [node.log.read_text().count("Uplink is open") for node in deployment.nodes.values()]
        return deployment.biboumis(), rows, uplinks
    before = await connections()
    for _ in range(2):
        await deployment.stall(list(NODES))
        trial.note(f"all disks stall for {BRIEF_SECONDS} s")
        for disk in deployment.disks.values():
            asyncio.get_running_loop().call_later(BRIEF_SECONDS, disk.resume)
        await trial.check_service(20)
    await trial.check("all is well", trial.all_is_well())

    async def unchanged() -> None:
        expect(await connections(), before)
    await trial.check("the gateway, its connection and the uplink are the same", unchanged())
    await trial.check_no_harm(may_bounce=False)


async def no_disk(trial: Trial, nodes: int) -> None:
    """No node can record a takeover, so users may have to wait. The verdict has to show that."""
    deployment, chat = trial.use(StallingDeployment), trial.chat
    await trial.start(nodes)
    await deployment.stall(deployment.node_names)
    trial.note("every disk has stalled")
    await chat.write_for(30, 15)
    if deployment.biboumis():
        trial.note("biboumi is killed")
        deployment.signal_biboumi(signal.SIGKILL)
        await asyncio.sleep(1)
    await chat.write_for(30, 15)
    trial.note("the disks work again")
    for disk in deployment.disks.values():
        disk.resume()
    await trial.check("users are back in or are told", chat.back_or_told(60))
    await trial.check("every message of a user has arrived or bounced", chat.account())
    await trial.check("all is well", trial.all_is_well())


SCENARIOS: dict[str, Scenario] = {
    "disk-follower": functools.partial(long_stall, role="follower", connectors_on="follower"),
    "disk-leader": functools.partial(long_stall, role="leader", connectors_on="follower"),
    "disk-uplink": functools.partial(long_stall, role="uplink", connectors_on="follower"),
    "disk-every-role": functools.partial(long_stall, role="leader", connectors_on="leader", together=True),
    "disk-stop": functools.partial(long_stall, role="uplink", connectors_on="uplink", stop=True),
    "disk-brief": brief_stalls,
    "no-disk-all": functools.partial(no_disk, nodes=3),
    "no-disk-only": functools.partial(no_disk, nodes=1),
}
