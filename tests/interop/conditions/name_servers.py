"""Name servers that fall silent or are replaced."""

import asyncio
import subprocess

from driver.endpoints import eventually
from driver.report import expect

from .deployment import NAME_SERVERS, NODES, SECRET, STEP_SECONDS, Case, Deployment, send, timed, within
from .mocks import XmppServer

FIRST, SECOND = NAME_SERVERS
# The longest wait for one name server that resolv.conf permits. A failover that needs a lookup takes at least that.
LOOKUP_SECONDS = 30
FAILOVER_SECONDS = 20


async def start(deployment: Deployment) -> str:
    deployment.silence(FIRST)
    took = await timed(deployment.form())
    await deployment.connect_pair("node2", "node3")
    return f"the cluster forms in {took}"


async def restart(deployment: Deployment) -> str:
    await deployment.form()
    node = await deployment.follower()
    deployment.silence(FIRST)
    deployment.kill(deployment.nodes[node])
    deployment.start(node)
    took = await timed(deployment.ready(node))
    await deployment.connect_pair(node, await eventually(deployment.leader))
    return f"a restarted node returns in {took}"


async def fail_over(deployment: Deployment, *lost: str) -> str:
    deployment.resolve_with(*NAME_SERVERS, options=f"timeout:{LOOKUP_SECONDS}")
    await deployment.form()
    leader = await eventually(deployment.leader)
    deployment.silence(*lost)
    deployment.machine(leader).power_off()
    deployment.kill(deployment.nodes[leader])
    took = await timed(eventually(deployment.leader, FAILOVER_SECONDS))
    await deployment.connect_pair(*deployment.live_nodes())
    return f"another node leads after {took}"


async def api(deployment: Deployment) -> str:
    await deployment.form(NODES[:1])
    deployment.silence(FIRST)
    expect((await deployment.status("node1.example"))["answered_by"], "node1")
    return "status responds"


async def recover(deployment: Deployment) -> str:
    await deployment.form()
    node = await deployment.follower()
    await deployment.stop(deployment.nodes[node])
    deployment.silence(FIRST)
    line = f"switchyard cluster recover --yes --config {deployment.directory}/{node}.toml"
    command = list(map(str, deployment.machine(node).command(*deployment.command(line))))
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output, _ = await within(2 * STEP_SECONDS, "cluster recover to end", process.communicate())
    assert process.returncode == 1 and b"the majority is not lost" in output, output.decode()
    return "cluster recover refuses"


async def replaced(deployment: Deployment) -> str:
    """Only the new name server knows the new names and addresses."""
    old, new = XmppServer("10.0.0.31", SECRET), XmppServer("10.0.0.32", SECRET)
    await old.start()
    await new.start()
    deployment.records.update({"server.example": [old.address], "before.example": [old.address]})
    deployment.resolve_with(FIRST)
    uplink = f'server = "server.example:{XmppServer.COMPONENT_PORT}"\npassword_file = "secret"'
    await deployment.form(NODES[:1], f'[s2s]\n[[component]]\ndomain = "bot.example"\n{uplink}\n')
    component = await deployment.log_in("node1", "federating.example")

    async def reaches(server: XmppServer, domain: str) -> None:
        async def check() -> None:
            assert b"switchyard-probe" in server.received, f"no uplink has reached {server.address}"
            send(component, domain, "hello")
            assert domain.encode() in server.received, f"no s2s stream has reached {domain}"
        await eventually(check, STEP_SECONDS)

    await reaches(old, "before.example")
    changed = deployment.name_servers[1 if deployment.has_faults else 0]
    changed.records = deployment.records | {"server.example": [new.address], "after.example": [new.address]}
    if deployment.has_faults:
        deployment.resolve_with(SECOND)
    old.hang_up()
    return f"the uplink and s2s follow after {await timed(reaches(new, 'after.example'))}"


CASES: dict[str, Case] = {
    "dns-start": start,
    "dns-restart": restart,
    "dns-failover": lambda deployment: fail_over(deployment, FIRST),
    "dns-outage": lambda deployment: fail_over(deployment, FIRST, SECOND),
    "dns-recover": recover,
    "dns-api": api,
    "dns-replaced": replaced,
}
