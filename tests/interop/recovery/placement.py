"""Finds out and arranges which node leads, which holds the uplink, and which the connectors use."""

import random
import signal

from driver import page
from driver.endpoints import eventually
from driver.report import expect
from replication.connectors import ENVIRONMENT_FILE

from .deployment import DOMAIN, GATEWAYS, NODES, GuideDeployment
from .trial import Trial


def others(*nodes: str) -> list[str]:
    return [name for name in NODES if name not in nodes]


async def uplink_holder(deployment: GuideDeployment, other_than: str | None = None) -> str:
    async def find() -> str:
        streams = (await deployment.query("switchyard s2s status", others(other_than or "")[0]))["streams"]
        holders = [it["node"] for it in streams if (it["direction"], it["state"]) == ("uplink", "open")]
        assert len(holders) == 1 and other_than not in holders, f"the uplink is open on {holders}"
        return holders[0]
    return await eventually(find)


async def arrange(deployment: GuideDeployment, together: bool = False) -> dict[str, str]:
    """Drains or kills nodes until the leader holds the uplink, or does not. The `follower` has neither role."""
    for _ in range(30):
        holder, leader = await uplink_holder(deployment), await eventually(deployment.leader)
        if (holder == leader) == together:
            return {"leader": leader, "uplink": holder, "follower": others(leader, holder)[0]}
        if holder == leader:
            # A drain passes both roles to the same node, whereas an election has a random winner.
            await deployment.stop_nodes([leader], signal.SIGKILL)
            await uplink_holder(deployment, other_than=leader)
            deployment.launch_nodes([leader])
        else:
            drained = random.choice([holder, leader])
            await deployment.run_on(drained, f"switchyard cluster drain {drained}")
            await uplink_holder(deployment, other_than=drained)
            await deployment.run_on(drained, f"switchyard cluster undrain {drained}")
        await deployment.nodes_ready()
    raise AssertionError("cannot arrange the leader and the uplink")


def prefer(deployment: GuideDeployment, first: str) -> None:
    """Gives the connectors a list that begins with this node, in place of the cluster's name."""
    wanted = ",".join(f"{name}.internal:8888" for name in [first, *others(first)])
    for machine in GATEWAYS:
        file = deployment.file(machine, ENVIRONMENT_FILE)
        file.write_text(page.changed(file.read_text(), {"cluster.internal:8888": wanted}))


async def start(trial: Trial, connectors_on: str, together: bool = False) -> dict[str, str]:
    """Like `Trial.start`, with the connectors on the node that has this role. Returns the node of each role."""
    await trial.start_cluster()
    roles = await arrange(trial.deployment, together)
    prefer(trial.deployment, roles[connectors_on])
    await trial.start_chat()
    expect({row["node"] for row in await trial.deployment.rows(DOMAIN)}, {roles[connectors_on]})
    trial.note(f"the connectors use {roles[connectors_on]}; roles: {roles}")
    return roles
