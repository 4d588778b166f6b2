"""Nodes are killed or lose power."""

import asyncio
import functools
import signal
import time

from comparison.rooms import leave
from driver.endpoints import eventually
from driver.report import expect

from . import placement
from .deployment import DOMAIN, GuideDeployment
from .restarts import start_all
from .trial import Scenario, Trial

# A join or leave of this age survives a crash.
SAVED_SECONDS = 5
# How far the times in `events` may be from those that the test has measured.
TOLERANCE = 3


async def writes_nothing(deployment: GuideDeployment) -> str:
    def files() -> set[tuple[str, int]]:
        return {(str(it), it.stat().st_mtime_ns) for it in deployment.directory.glob("node*/var/lib/switchyard/**/*")}
    before = files()
    assert before, "there are no files"
    await asyncio.sleep(15)
    expect(files() - before, set())
    return f"{len(before)} files"


async def crash(trial: Trial, nodes: int, down: int) -> None:
    deployment, chat = trial.deployment, trial.chat
    await trial.start(nodes)
    leaver = chat.members.pop(0)
    await asyncio.sleep(SAVED_SECONDS)
    await leave(leaver.client, leaver.address)
    await asyncio.sleep(SAVED_SECONDS)
    trial.note(f"all nodes are killed for {down} s")
    await deployment.stop_nodes(deployment.node_names, signal.SIGKILL)
    await chat.write_for(down, 8)
    start_all(trial)
    await trial.check("users talk without rejoining", chat.talk(60))
    await trial.check_takeover()
    await trial.check("a user who had left stays out", chat.only_members_are_on_irc())
    await trial.check_no_harm()
    await trial.check("all is well", trial.all_is_well())
    await asyncio.sleep(2 * SAVED_SECONDS)
    await trial.check("idle nodes write nothing", writes_nothing(deployment))


async def lost_quorum(trial: Trial, connectors_on: str, is_silent: bool) -> None:
    deployment, chat = trial.deployment, trial.chat
    failed = placement.others((await placement.start(trial, connectors_on))["uplink"])
    trial.note(f"{' and '.join(failed)} are down for 120 s")
    if is_silent:
        for name in failed:
            deployment.machines[name].power_off()
    else:
        await deployment.stop_nodes(failed, signal.SIGKILL)
    await chat.write_for(30, 60)
    await asyncio.gather(
        trial.check("messages arrive or bounce while the nodes are down", chat.account()), chat.write_for(90, 30))
    for name in failed if is_silent else ():
        deployment.machines[name].power_on()
    trial.note("they start")
    deployment.launch_nodes(failed)
    await trial.check("users are back in or are told", chat.back_or_told(60))
    await trial.check("every message of a user has arrived or bounced", chat.account())
    await trial.check("all is well", trial.all_is_well())


async def uplink_power_loss(trial: Trial, together: bool) -> None:
    deployment, chat = trial.deployment, trial.chat
    holder = (await placement.start(trial, "follower", together))["uplink"]
    running = deployment.biboumis()
    deployment.machines[holder].power_off()
    lost, lost_at = trial.note(f"{holder}, which has the uplink, has lost power"), time.time()
    await trial.check_service(30, is_lossless=False)
    gap = trial.monitor.queries.longest_silence(lost)

    async def shows_gap() -> str:
        for node in deployment.live_nodes():
            events = (await deployment.query(f"switchyard events --domain {DOMAIN}", node))["events"]
            times = {it["kind"]: int(it["time_ms"]) / 1000 - lost_at for it in events}
            assert "uplink_down" in times, f"{node} lists only {list(times)}"
            down, up = times["uplink_down"], times["uplink_up"]
            measured = f"from {down:.1f} to {up:.1f} s; users had no reply for {gap:.0f} s"
            assert abs(down) <= TOLERANCE and abs(up - gap) <= TOLERANCE, f"{node}: {measured}"
        return measured
    await trial.check("events shows the whole gap", eventually(shows_gap))
    trial.excuse_gap(gap)
    await trial.check("every message after the gap has arrived", chat.account(may_bounce=False))
    await trial.check("nobody has been shown as leaving", chat.nobody_left())
    deployment.machines[holder].power_on()
    deployment.launch_nodes([holder])
    await trial.check("the node returns", trial.all_is_well())
    await trial.check("the gateway has kept running", trial.same_gateway(running))


SCENARIOS: dict[str, Scenario] = {
    "quorum-killed": functools.partial(lost_quorum, connectors_on="follower", is_silent=False),
    "quorum-power-loss": functools.partial(lost_quorum, connectors_on="follower", is_silent=True),
    "quorum-local-gateway": functools.partial(lost_quorum, connectors_on="uplink", is_silent=False),
    "crash-all": functools.partial(crash, nodes=3, down=2),
    "crash-all-long": functools.partial(crash, nodes=3, down=30),
    "crash-only": functools.partial(crash, nodes=1, down=2),
    "crash-only-long": functools.partial(crash, nodes=1, down=30),
    "uplink-power-loss": functools.partial(uplink_power_loss, together=False),
    "uplink-leader-power-loss": functools.partial(uplink_power_loss, together=True),
}
