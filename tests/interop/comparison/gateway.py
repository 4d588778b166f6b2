"""A user talks in IRC channels through biboumi. Each route has its own biboumi and ngircd."""

import contextlib
import re

from driver import irc
from driver.biboumi import Biboumi
from driver.endpoints import body

from .rooms import join, say
from .topology import PROSODY, SECRET, SERVERS

# ejabberd refuses the last one.
CHANNELS = ["#plain", "#fußball", "#5€", "#🍕"]


async def conversation(deployment, route):
    domain, user = route.domain("irc"), await route.server.client()
    gateway, witness = Biboumi(), irc.User("witness")
    gateway.scratch = deployment.directory / domain
    gateway.scratch.mkdir()
    address = f"127.73.{SERVERS.index(route.server)}.{route.server.routes.index(route) + 1}"
    ircd = irc.Server(gateway.scratch, address)
    async with contextlib.AsyncExitStack() as cleanup:
        await ircd.start()
        cleanup.push_async_callback(ircd.stop)
        await witness.join(ircd)
        gateway.program = await gateway.run(deployment.address(route, "irc"), SECRET, domain)
        cleanup.push_async_callback(gateway.program.stop)
        await gateway.connected()
        seen = []
        for channel in CHANNELS:
            if occupant := await join(user, f"{channel}%{address}@{domain}", "guest"):
                seen.append(await talk(user, witness, occupant.partition("/")[0]))
            else:
                assert route.server != PROSODY and channel == CHANNELS[-1], f"the user cannot join {channel}"
        return seen


async def talk(user, witness, room):
    """Exchanges one message each way and returns what both sides received."""
    # The server has applied stringprep, so #fußball is #fussball on IRC.
    channel = room.partition("%")[0]
    witness.send(f"JOIN {channel}")
    await witness.expect(f" 366 witness {re.escape(channel)} ")
    await say(user, room, f"Hello {channel} 🌻", [user])
    line = (await witness.expect("^:guest!.* (PRIVMSG .*)"))[1]
    witness.send(f"PRIVMSG {channel} :\x02Grüße\x02 🍕")
    reply = await user.expect("the reply", lambda stanza: stanza.get("from") == f"{room}/witness" and body(stanza))
    return line, reply.get("type"), [(child.tag, child.text) for child in reply.iter()]


async def run(deployment, server, check):
    await check.same(server.routes, "biboumi in IRC channels", lambda route: conversation(deployment, route))
