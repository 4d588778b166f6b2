"""One node's configuration differs from that of the others."""

import asyncio
import functools
import signal
import ssl

from driver import machines
from driver.endpoints import Endpoint, eventually
from driver.report import PATIENCE, expect
from replication.deployment import HOST

from . import placement
from .chat import wait_until_none
from .deployment import DOMAIN, GATEWAY_UNIT, PROSODY, WORKSTATION, GuideDeployment
from .trial import Scenario, Trial, within

# The connectors try it second.
STALE = "node2"
SHARED_SECRET = "the secret of all other teams"


class LateDeployment(GuideDeployment):
    """The nodes start before the gateway is declared."""

    async def declare_gateway(self) -> None:
        pass

    async def declare_without_reloading(self, stale: str) -> None:
        await super().declare_gateway()
        for name in placement.others(stale):
            await self.reload(name)
        await placement.uplink_holder(self)


async def difference_is_reported(deployment: GuideDeployment, node: str) -> None:
    async def check() -> None:
        for name in placement.others(node):
            status = await deployment.status(name)
            findings = status.get("problems", []) + status.get("warnings", [])
            assert any(node in it and DOMAIN in it for it in findings), f"{name} reports {findings}"
    await eventually(check)


async def mistake_is_reported(trial: Trial) -> str:
    [command] = trial.deployment.unit("gateway2", GATEWAY_UNIT).commands("ExecStart")
    changes = {DOMAIN: f"misspelt.{HOST}", "127.0.0.1:5348": "127.0.0.1:5349", "127.0.0.1:7392": "127.0.0.1:7393"}
    began = trial.note("a connector starts with a domain that no node declares")
    connector = trial.deployment.spawn_on("gateway2", "misspelt", *(changes.get(word, word) for word in command))
    try:
        return await within(10, began, wait_until_none(
            lambda: [] if "host-unknown" in connector.log.read_text() else ["host-unknown"], "error is not logged"))
    finally:
        await asyncio.to_thread(connector.stop)


async def missed_reload(trial: Trial, how: signal.Signals) -> None:
    deployment = trial.use(LateDeployment)
    await trial.start_cluster()
    await deployment.declare_without_reloading(STALE)
    await trial.start_chat()
    running = deployment.biboumis()
    expect({row["node"] for row in await deployment.rows(DOMAIN)}, {"node1"})
    await trial.check("status names the stale node and the domain", difference_is_reported(deployment, STALE))
    await trial.check("a real mistake is reported within 10 s", mistake_is_reported(trial))
    trial.note(f"{how.name} to node1; {STALE} has missed the reload")
    await deployment.stop_nodes(["node1"], how)
    await trial.check_service(30, is_lossless=how == signal.SIGTERM)
    deployment.launch_nodes(["node1"])
    await deployment.reload(STALE)
    await trial.check("all is well after the reload", trial.all_is_well())
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check_no_harm(may_bounce=how != signal.SIGTERM)


async def shared_secret(trial: Trial) -> None:
    deployment = trial.use(LateDeployment)
    await trial.start_cluster()
    for name in deployment.node_names:
        await deployment.reconfigure(name, {"port = 8888": f'port = 8888\npassword = "{SHARED_SECRET}"'})
    tls = ssl.create_default_context(cafile=deployment.file("workstation", "ca.pem"))

    async def log_in(domain: str) -> None:
        await asyncio.wait_for(Endpoint(domain).connect((f"{STALE}.internal", 8888), SHARED_SECRET, tls), PATIENCE)

    async def is_refused() -> None:
        try:
            await log_in(DOMAIN)
        except ConnectionError as error:
            assert "xmpp-streams" in str(error), f"no stream error: {error}"
        else:
            raise AssertionError("it has logged in")

    await deployment.declare_without_reloading(STALE)
    await trial.check("status names the stale node and the domain", difference_is_reported(deployment, STALE))
    await trial.check("another team logs in there under its own name", log_in("team.example"))
    await trial.check("it cannot take the gateway's name before the owner", is_refused())
    placement.prefer(deployment, STALE)
    if not await trial.check("the owner connects, although it tries that node first", trial.start_chat()):
        return
    await trial.check("the other team cannot join the owner", is_refused())
    await trial.check_service(10)
    await trial.check_takeover()
    await deployment.reload(STALE)
    await trial.check("all is well after the reload", trial.all_is_well())
    await trial.check_no_harm()


async def wrong_server(trial: Trial, is_silent: bool) -> None:
    """The mistake is on the node with the uplink and the connectors. Later the uplink has to move again."""
    deployment = trial.deployment
    node = (await placement.start(trial, connectors_on="uplink"))["uplink"]
    running = deployment.biboumis()
    if is_silent:
        machines.cut(deployment.machines["workstation"], [deployment.machines[node]])
    trial.note(f"{node} is reloaded with a wrong server")
    await deployment.reconfigure(node, {PROSODY: WORKSTATION})
    await trial.check_service(45)
    await trial.check("status names the node and the domain", difference_is_reported(deployment, node))
    for _ in range(2):
        holder = await placement.uplink_holder(deployment, other_than=node)
        trial.note(f"{holder}, which has the uplink, stops")
        await asyncio.gather(deployment.stop_nodes([holder], signal.SIGTERM), trial.check_service(15))
        deployment.launch_nodes([holder])
        await deployment.nodes_ready()
    await deployment.reconfigure(node, {WORKSTATION: PROSODY})
    await trial.check("all is well after the correction", trial.all_is_well())
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check_no_harm()


SCENARIOS: dict[str, Scenario] = {
    "stale-file": functools.partial(missed_reload, how=signal.SIGTERM),
    "stale-file-killed": functools.partial(missed_reload, how=signal.SIGKILL),
    "stale-shared-secret": shared_secret,
    "wrong-server": functools.partial(wrong_server, is_silent=False),
    "wrong-server-silent": functools.partial(wrong_server, is_silent=True),
}
