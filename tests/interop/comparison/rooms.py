"""A bot in a room of the server's own MUC service, while occupants with unusual nicknames join, talk and leave."""

from driver.endpoints import body, condition, kind
from driver.report import expect

from .cases import PAYLOADS
from .topology import STRICT_PORT

ACCEPTED = ["Anna", "민준 ㅋㅋ", "𠮷田", "Mum ❤\ufe0f", "𝓑𝓮𝓷", "می\u200cخواهم", "¯\\_(ツ)_/¯"]
NICKNAMES = [*ACCEPTED, "Anna 🌻"]
EXTRAS = PAYLOADS["7 kB thumbnail"] + PAYLOADS["namespace my_app:typing"]


def codes(stanza):
    return sorted(status.get("code") for status in stanza.findall("{*}x/{*}status"))


def transcript(endpoint):
    """The room traffic that an endpoint received, without the name of the room."""
    return [(kind(stanza), stanza.get("type"), stanza.get("from").partition("/")[2], body(stanza), codes(stanza),
             condition(stanza), sorted(child.tag for child in stanza))
            for stanza in endpoint.received if kind(stanza) in ("message", "presence")]


async def join(endpoint, room, nickname, options=""):
    """Returns the occupant's address, or None if the join is refused."""
    endpoint.unclaimed.clear()
    endpoint.post("presence", f"{room}/{nickname}", f"<x xmlns='http://jabber.org/protocol/muc'>{options}</x>")
    reply = await endpoint.expect(f"its presence in {room}", lambda stanza: condition(stanza) or "110" in codes(stanza))
    return None if condition(reply) else reply.get("from")


async def leave(endpoint, occupant):
    endpoint.post("presence", occupant, type="unavailable")
    await endpoint.expect("its departure", lambda it: it.get("type") == "unavailable" and "110" in codes(it))


async def say(sender, to, text, listeners, extras=""):
    sender.post("message", to, f"<body>{text}</body>{extras}", type="chat" if "/" in to else "groupchat")
    for listener in listeners:
        await listener.expect(repr(text), lambda stanza: body(stanza) == text and not condition(stanza))


async def conversation(deployment, route):
    room = f"{route.name}@rooms.{route.server.domain}"
    bot, user = await deployment.component(route, "room"), await route.server.client()
    assert await join(bot, room, "bot"), "the bot cannot join"
    for nickname in NICKNAMES:
        if occupant := await join(user, room, nickname):
            await say(user, room, f"I am {nickname}", [user, bot], EXTRAS)
            await say(bot, occupant, f"Welcome, {nickname}", [user])
            await leave(user, occupant)
        else:
            assert nickname not in ACCEPTED, f"{nickname} cannot join"
    await say(bot, room, "Still here", [bot])
    return transcript(bot) + transcript(user)


async def strict_bot(deployment, route):
    room = f"strict-{route.name}@rooms.{route.server.domain}"
    bot, user = await deployment.component(route, "strict", port=STRICT_PORT), await route.server.client()
    assert await join(bot, room, "bot"), "the bot cannot join"
    occupant = await join(user, room, "𠮷田")
    await say(user, room, "filtered sender", [user])
    await leave(user, occupant)
    await join(user, room, "Anna")
    await say(user, room, "filtered payload", [user], EXTRAS)
    await say(user, room, "plain", [user, bot])
    await say(bot, room, "Still here", [user, bot])
    expect([body(stanza) for stanza in bot.received if body(stanza)], ["plain", "Still here"])
    assert all(stanza.get("from") != occupant for stanza in bot.received), "the presence was not filtered"


async def run(deployment, server, check):
    for route in server.routes[1:]:
        check(route, "a bot on a strict listener stays in its room", strict_bot(deployment, route))
    await check.same(server.routes, "a bot in a room", lambda route: conversation(deployment, route))
