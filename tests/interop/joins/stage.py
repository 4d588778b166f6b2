"""Plays each situation at Prosody's port, at a node and behind a connector, all at once and each with its own domain.
No harm may be greater through Switchyard than at Prosody's port."""

import asyncio
import itertools
import shutil

from comparison.checks import Checks
from comparison.deployment import ComparisonDeployment
from comparison.topology import NODE_PORT, NODES, PROSODY, SECRET
from driver import page, servers
from driver.endpoints import eventually

from .scene import ACCOUNTS, COMMAND, CONNECTOR, DIRECT, NODE, Scene
from .service import Connect, Service
from .situations import SITUATIONS

NAMES = {f"joins:{name}": name for name in SITUATIONS}
CONNECTOR_PORT = 5348
# This situation kills its node, so each route has the quickstart's single node at an address of its own.
ALONE, OWN_NODES = "node-crash", {NODE: "127.0.0.14", CONNECTOR: "127.0.0.15"}
# This one keeps Prosody busy, so it waits for those that measure time, which are all but the longest.
HEAVY, LONGEST = "crowd", "restarts"
# These also run as a connector's command, whose exit status shows the crash.
CRASHES = ("crashing-join", "late-crash", "crashing-message")
COMMAND_PORTS = itertools.count(5400)
# That command relays between the connector and the service, and fails when the service closes.
RELAY = 'exec 3<>"/dev/tcp/127.0.0.1/$0" 4<>"/dev/tcp/127.0.0.1/$1"; cat <&3 >&4 & cat <&4 >&3; exit 1'


def routes(name: str) -> list[str]:
    return [DIRECT, NODE, CONNECTOR, *([COMMAND] if name in CRASHES else [])]


def domain(name: str, route: str) -> str:
    return f"joins-{name}-{route}.{PROSODY.domain}"


def domains(names: list[str]) -> dict[str, bool]:
    """Each domain, and whether the cluster declares it."""
    return {domain(name, route): route != DIRECT and name != ALONE for name in names for route in routes(name)}


async def start_connector(deployment: ComparisonDeployment, nodes: list[str]) -> tuple[str, int]:
    program = deployment.start_connector(
        f"joins-{nodes[0]}", "--listen", f"{nodes[0]}:{CONNECTOR_PORT}", "--password-file", "bot.secret",
        "--node", ",".join(f"{it}:{NODE_PORT}" for it in nodes))
    await asyncio.to_thread(servers.wait_for_port, nodes[0], CONNECTOR_PORT, program)
    return nodes[0], CONNECTOR_PORT


def in_turn(addresses: list[tuple[str, int]]) -> Connect:
    remaining = itertools.cycle(addresses)
    return lambda: asyncio.open_connection(*next(remaining))


async def start_command(deployment: ComparisonDeployment, name: str) -> Connect:
    relays, port = asyncio.Queue(), next(COMMAND_PORTS)
    server = await asyncio.start_server(lambda *connection: relays.put_nowait(connection), "127.0.0.1")
    deployment.start_connector(
        name, "--listen", f"127.0.0.1:{port}", "--password-file", "bot.secret", "--domain", name,
        "--node", ",".join(f"{it}:{NODE_PORT}" for it in NODES.values()),
        "--", "bash", "-c", RELAY, port, server.sockets[0].getsockname()[1])
    return relays.get


async def start_own_node(deployment: ComparisonDeployment, route: str) -> tuple[str, int]:
    name, address = domain(ALONE, route), OWN_NODES[route]
    config = page.changed(page.sample("Put a bot behind Prosody", "toml", page.QUICKSTART), {
        "127.0.0.1:5347": f"{PROSODY.address}:5347", "127.0.0.1": address, "bot.localhost": name,
        '"data" }': f'"{name}" }}\napi = {{ listen = "{address}:7381" }}'})
    deployment.start_node(name, deployment.write(f"{name}.toml", config))

    async def is_ready() -> None:
        await deployment.run(f"switchyard health --http {address}:7391")
    await eventually(is_ready)
    return await start_connector(deployment, [address]) if route == CONNECTOR else (address, NODE_PORT)


async def run(deployment: ComparisonDeployment, names: list[str], check: Checks) -> None:
    # Copying an account is much faster than running prosodyctl for each user.
    [romeo] = deployment.directory.glob("data/*/accounts/romeo.dat")
    for name in ACCOUNTS:
        shutil.copy(romeo, romeo.with_stem(name))
    deployment.write("bot.secret", SECRET).chmod(0o600)
    shared = {
        DIRECT: [(PROSODY.address, 5347)],
        # Each copy connects to another node than the one before.
        NODE: [(it, NODE_PORT) for it in NODES.values()],
        CONNECTOR: [await start_connector(deployment, list(NODES.values()))],
    }
    own = {route: [await start_own_node(deployment, route)] for route in OWN_NODES if ALONE in names}

    async def play(name: str, route: str) -> dict[str, int]:
        if route == COMMAND:
            connect = await start_command(deployment, domain(name, route))
        else:
            connect = in_turn((shared | own if name == ALONE else shared)[route])
        scene = Scene(deployment, route, Service(domain(name, route), connect))
        try:
            await scene.start()
            await SITUATIONS[name](scene)
            return await scene.harm()
        finally:
            scene.service.stop()

    async def compare(harms: dict[str, asyncio.Task[dict[str, int]]], route: str) -> None:
        harm, direct = await harms[route], await harms[DIRECT]
        worse = [f"{count} {what}, at Prosody {direct[what]}" for what, count in harm.items() if count > direct[what]]
        assert not worse, worse

    def begin(name: str) -> list[asyncio.Task[bool]]:
        harms = {route: asyncio.create_task(play(name, route)) for route in routes(name)}
        return [check(f"joins:{name} {route}", "it is played" if route == DIRECT else SITUATIONS[name].__doc__,
                      compare(harms, route)) for route in routes(name)]

    running = {name: begin(name) for name in names if name != HEAVY}
    await asyncio.gather(*(task for name, tasks in running.items() if name != LONGEST for task in tasks))
    if HEAVY in names:
        begin(HEAVY)
