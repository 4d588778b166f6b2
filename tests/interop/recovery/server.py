"""Prosody is unreachable, stopped, or not started yet."""

import asyncio
import functools
import signal
import sys
import time

from driver import machines, page
from driver.biboumi import INFO
from driver.endpoints import Client, condition, eventually
from driver.report import expect
from replication import connectors
from replication.deployment import SECRET

from . import archive
from .chat import Chat, wait_until_none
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
    await check_users_return(trial)


async def check_users_return(trial: Trial) -> None:
    async def use() -> None:
        await trial.chat.enter()
        await trial.chat.talk()
    await trial.check("users log in, join and talk", use())


async def outage(chat: Chat, how: signal.Signals, seconds: int) -> float:
    """Ends Prosody while an IRC user writes in the first member's channel, which must be persistent.

    Returns the seconds from Prosody's return until the gateway responded."""
    deployment, member = chat.deployment, chat.members[0]
    running, lines = deployment.biboumis(), []
    await deployment.stop(deployment.prosody, how=how)

    async def write() -> None:
        while True:
            lines.append(member.witness.say(f"outage-{len(lines)}", []).text)
            await asyncio.sleep(0.5)
    writing = asyncio.create_task(write())
    await asyncio.sleep(seconds)
    listening = await deployment.start_server()
    client = await deployment.log_in(member.nick)
    await responds(client, "iq", f"<query xmlns='{INFO}'/>", type="get")
    delay = time.monotonic() - listening
    writing.cancel()

    async def is_complete() -> None:
        archived = [text for text in await archive.history(client, member.room) if text in lines]
        assert archived == lines, f"the archive has {len(archived)} of {len(lines)} IRC lines"
    await eventually(is_complete)
    expect(deployment.biboumis(), running)
    return delay


async def stopped(trial: Trial, how: signal.Signals) -> None:
    await trial.start()
    await archive.make_persistent(trial.chat.members[0])
    trial.note(f"Prosody gets {how.name}, and is down for 65 s")

    async def survives() -> str:
        delay = await outage(trial.chat, how, 65)
        assert delay <= 3, f"it served after {delay:.1f} s"
        return f"{delay:.1f} s"
    await trial.check("biboumi keeps running, archives every IRC line, and serves within 3 s", survives())
    # After a crash, biboumi removes the users' old sessions only now, and ignores a join meanwhile.
    if how == signal.SIGTERM:
        await check_users_return(trial)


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
                       {"bot.localhost": DOMAIN, "bot.secret": "irc.secret", '"127.0.0.1", 8888': address})
    trial.note("the bot starts 15 s before Prosody")
    deployment.spawn_on("gateway1", "bot", sys.executable, "-c", bot)
    await asyncio.sleep(15)
    listening, client = await start_server(trial)
    greeting = responds(client, "message", "<body>hello</body>", type="chat")
    await trial.check("the bot replies within 3 s", within(3, listening, greeting))


SCENARIOS: dict[str, Scenario] = {
    "cut-85s": functools.partial(cut, seconds=85, messages=40),
    "cut-50s": functools.partial(cut, seconds=50, messages=80),
    "server-stopped": functools.partial(stopped, how=signal.SIGTERM),
    "server-killed": functools.partial(stopped, how=signal.SIGKILL),
    "early-gateway": early_gateway,
    "early-bot": functools.partial(early_bot, has_connector=True),
    "early-direct-bot": functools.partial(early_bot, has_connector=False),
}
