"""Prosody is unreachable, stopped, or not started yet."""

import asyncio
import functools
import sys
import time

from driver import machines, page
from driver.biboumi import INFO
from driver.endpoints import Client, condition
from replication import connectors
from replication.deployment import SECRET

from .chat import wait_until_none
from .deployment import DOMAIN, GATEWAYS
from .trial import Scenario, Trial, within


async def cut(trial: Trial, seconds: int, messages: int) -> None:
    """Separates the server from the nodes while people write."""
    deployment, chat = trial.deployment, trial.chat
    await trial.start()
    running = deployment.biboumis()
    trial.note(f"the server is unreachable for {seconds} s")
    machines.cut(deployment.machines["server"], [deployment.machines[name] for name in deployment.node_names])
    from_irc = await chat.write_for(seconds, messages)
    machines.heal()
    healed = trial.note("the server is reachable")
    # TCP doubles its pause between retransmissions, so the next one can be as far away as the cut was long.
    await trial.check("users talk again without rejoining", within(seconds + 10, healed, chat.talk(seconds + 40)))
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check_no_harm(may_bounce=False)
    await trial.check("users have read what was said on IRC meanwhile", chat.all_read(from_irc))


async def responds(client: Client, name: str, content: str, **attributes: str) -> None:
    """Repeats a stanza until the component itself responds."""
    deadline, start = time.monotonic() + 40, len(client.received)
    while all(map(condition, client.received[start:])):
        errors = set(map(condition, client.received[start:]))
        assert time.monotonic() < deadline, f"no response within 40 s; errors: {errors}"
        client.post(name, DOMAIN, content, **attributes)
        await asyncio.sleep(0.1)


async def start_server(trial: Trial) -> tuple[float, Client]:
    listening = await trial.deployment.start_server()
    trial.note("Prosody listens")
    return listening, await trial.deployment.log_in("romeo")


async def check_gateway_serves(trial: Trial) -> None:
    listening, client = await start_server(trial)
    query = responds(client, "iq", f"<query xmlns='{INFO}'/>", type="get")
    await trial.check("the gateway serves within 3 s", within(3, listening, query))

    async def use() -> None:
        await trial.chat.enter()
        await trial.chat.talk()
    await trial.check("users log in, join and talk", use())


async def stopped(trial: Trial) -> None:
    await trial.start()
    trial.note("Prosody stops for 65 s")
    await asyncio.to_thread(trial.deployment.prosody.stop)
    for _ in range(13):
        trial.chat.write_on_irc()
        await asyncio.sleep(5)
    await check_gateway_serves(trial)


async def early_gateway(trial: Trial) -> None:
    await trial.start_nodes()
    trial.note("the connectors start 40 s before Prosody")
    for machine in GATEWAYS:
        trial.deployment.start_gateway(machine)
    await asyncio.sleep(40)
    await check_gateway_serves(trial)


async def early_bot(trial: Trial, has_connector: bool) -> None:
    """The quickstart's bot does not connect again after a stream error."""
    deployment = trial.deployment
    deployment.is_encrypted = False
    await trial.start_nodes()
    address = '"node1.internal", 8888'
    if has_connector:
        deployment.append("gateway1", "components.secret", SECRET)
        line = deployment.command(connectors.introduction())
        deployment.connectors["gateway1"] = deployment.spawn_on("gateway1", "gateway1", *line)
        address = '"127.0.0.1", 5347'
        sockets = functools.partial(deployment.machines["gateway1"].run, "ss", "-Hltn")
        await wait_until_none(lambda: [] if ":5347 " in sockets() else [5347], "port is closed")
    bot = page.changed(page.sample("Put a bot behind Prosody", "python", page.QUICKSTART),
                       {"bot.localhost": DOMAIN, '"secret"': f'"{SECRET}"', '"127.0.0.1", 8888': address})
    trial.note("the bot starts 15 s before Prosody")
    deployment.spawn_on("gateway1", "bot", sys.executable, "-c", bot)
    await asyncio.sleep(15)
    listening, client = await start_server(trial)
    greeting = responds(client, "message", "<body>hello</body>", type="chat")
    await trial.check("the bot replies within 3 s", within(3, listening, greeting))


SCENARIOS: dict[str, Scenario] = {
    "cut-85s": functools.partial(cut, seconds=85, messages=40),
    "cut-50s": functools.partial(cut, seconds=50, messages=80),
    "server-stopped": stopped,
    "early-gateway": early_gateway,
    "early-bot": functools.partial(early_bot, has_connector=True),
    "early-direct-bot": functools.partial(early_bot, has_connector=False),
}
