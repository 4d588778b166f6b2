"""Names with several addresses, of which the first does not work."""

import signal

from driver.endpoints import eventually
from driver.report import expect

from .deployment import ADDRESSES, NODES, SECRET, STEP_SECONDS, Case, Deployment, send, timed
from .mocks import XmppServer

# One name for all nodes.
CLUSTER = "cluster.example"


async def peers(deployment: Deployment) -> str:
    await deployment.add_dead_address(*map(deployment.host, NODES))
    took = await timed(deployment.form())
    await deployment.connect_pair("node2", "node3")
    return f"the cluster forms in {took}"


async def seeds(deployment: Deployment) -> str:
    await deployment.form(NODES[:1])
    deployment.records[CLUSTER] = [ADDRESSES["node1"]]
    await deployment.add_dead_address(CLUSTER)
    return f"a node joins in {await timed(deployment.join('node2', CLUSTER))}"


async def uplink(deployment: Deployment) -> str:
    server = XmppServer("10.0.0.31", SECRET)
    await server.start()
    deployment.records["server.example"] = [server.address]
    await deployment.add_dead_address("server.example")
    keys = f'server = "server.example:{server.COMPONENT_PORT}"\npassword_file = "secret"'
    await deployment.form(NODES[:1], f'[[component]]\ndomain = "bot.example"\n{keys}\n')
    send(await deployment.log_in("node1", "bot.example"), "user@chat.example", "hello")

    async def check() -> None:
        assert b"hello</body>" in server.received, "the message has not reached the server"
    await eventually(check, STEP_SECONDS)
    return "a message reaches the server"


async def api(deployment: Deployment) -> str:
    await deployment.form(NODES[:1])
    await deployment.add_dead_address("node1.example")
    expect((await deployment.status("node1.example"))["answered_by"], "node1")
    return "status responds"


async def one_name_seeds(deployment: Deployment) -> str:
    """The new node's own address accepts connections, but cannot admit it."""
    await deployment.form(NODES[:1])
    names = ["node2", "node1"] if deployment.has_faults else ["node1"]
    deployment.records[CLUSTER] = [ADDRESSES[name] for name in names]
    return f"a node joins in {await timed(deployment.join('node2', CLUSTER))}"


async def one_name_api(deployment: Deployment) -> str:
    """The kernel accepts connections for a frozen node."""
    await deployment.form()
    frozen = await deployment.follower()
    deployment.records[CLUSTER] = [ADDRESSES[name] for name in sorted(NODES, key=lambda name: name != frozen)]
    await deployment.expect_first_address(CLUSTER, ADDRESSES[frozen])
    if deployment.has_faults:
        deployment.nodes[frozen].process.send_signal(signal.SIGSTOP)
    return f"{(await deployment.status(CLUSTER))['answered_by']} responds to status"


CASES: dict[str, Case] = {
    "address-peers": peers,
    "address-seeds": seeds,
    "address-uplink": uplink,
    "address-api": api,
    "one-name-seeds": one_name_seeds,
    "one-name-api": one_name_api,
}
