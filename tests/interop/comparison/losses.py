"""Stanzas that cannot be delivered produce an error and do not affect the stanzas behind them."""

import asyncio

from driver.endpoints import ENDPOINTS, IDS, condition, element, eventually
from driver.report import expect

from .cases import QUERY, extension
from .topology import EJABBERD, PROSODY, SECRET, SHARED

# The s2s limit of both servers. ejabberd also counts the bytes that follow a stanza in the same read.
SERVER_LIMIT = 524288


def fatal_stanzas(sender, to):
    """Arguments of `Endpoint.post` for messages that end a stream of Prosody or ejabberd if they arrive unchanged."""
    return {
        "upper case in the sender's domain": {"sender": sender.upper()},
        "trailing dot in the sender's domain": {"sender": f"{sender}."},
        "trailing dot in the receiver's domain": {"to": to.replace("/", "./")},
        "subdomain as sender": {"sender": f"sub.{sender}"},
        "empty resource": {"sender": f"bot@{sender}/"},
        "empty local part": {"sender": f"@{sender}"},
        "no sender": {"sender": None},
        "no receiver": {"to": None},
        "explicit component namespace": {"xmlns": "jabber:component:accept"},
        "explicit server namespace": {"xmlns": "jabber:server"},
        "emoji as element name": {"content": extension("<🌻/>")},
        "Ethiopic attribute name": {"content": extension(attributes="ሀ=''")},
        "line feed in a namespace": {"content": "<x xmlns='a&#10;b'/>"},
        "line feed in a prefixed namespace": {"content": "<p:x xmlns:p='a&#10;b'/>"},
        "reserved namespace": {"content": "<x xmlns='http://www.w3.org/2000/xmlns/'/>"},
        "prefix for the empty namespace": {"content": extension(attributes="xmlns:p=''")},
        "unbound prefix": {"content": "<db:x/>"},
        "comment": {"content": "<!-- a -->"},
        "depth 5000": {"content": extension("<a>" * 5000 + "</a>" * 5000)},
    }


async def followers_arrive(component, user, what, first, may_disconnect=False):
    """Sends 20 messages behind the stanza with the id `first`, which must either arrive or bounce."""
    followers = [component.post("message", user.jid) for _ in range(20)]

    async def arrived():
        if may_disconnect and component.ended:
            return
        got = [stanza.get("id") for stanza in user.received if stanza.get("id") in followers]
        assert got == followers, f"{what}: the messages behind it arrived as {got}"
        assert (first in user.by_id) != (first in component.by_id), f"{what}: not exactly one of delivery and bounce"

    await eventually(arrived)


async def fatal(deployment, route):
    component, user = await deployment.component(route, "fatal"), await route.server.client()
    await component.round_trip(user)
    for what, arguments in fatal_stanzas(component.domain, user.jid).items():
        first = component.post("message", **({"to": user.jid} | arguments))
        # As on a direct connection, the sender may lose its own stream.
        await followers_arrive(component, user, what, first, may_disconnect=True)
        if component.ended:
            component.writer.close()
            component = await deployment.component(route, "fatal")
        await component.round_trip(user)


async def large_messages(component, user):
    for size in (600_000, SERVER_LIMIT, SERVER_LIMIT - 100, 500_000):
        identifier = next(IDS)
        frame = element("message", "<body>%s</body>", component.jid, to=user.jid, id=identifier)
        component.send(frame % ("a" * (size - len(frame % ""))))
        await followers_arrive(component, user, f"{size} bytes", identifier)
        if size > SERVER_LIMIT:
            expect([condition(stanza) for stanza in component.by_id.get(identifier, [])], ["policy-violation"])


async def long_attributes(component, peer):
    for size in (9000, 100_000):
        identifier = component.post("message", peer.jid, extension(attributes=f"a='{'A' * size}'"))
        await peer.expect_id(f"a message with a {size} byte attribute", identifier)


async def large_result(requester, responder, size):
    identifier = requester.post("iq", responder.jid, QUERY, type="get")
    await responder.expect_id("the request", identifier)
    responder.post("iq", requester.jid, extension("a" * size), type="result", id=identifier)
    reply = await requester.expect_id("the result or an error", identifier)
    expect(reply.get("from"), responder.jid)
    assert condition(reply) or len(reply.findtext("{*}x")) == size
    await requester.round_trip(responder)
    expect(len(requester.by_id[identifier]), 1)


async def sizes(deployment, route, check):
    component, user = await deployment.component(route, "size"), await route.server.client()
    await component.round_trip(user)
    if route.name == "uplink":
        await check(route, "a long attribute needs no later stanza",
                    long_attributes(component, deployment.peers[route.server]))
    for size in (300, 600):
        await check(route, f"a user gets a {size} kB result or an error", large_result(user, component, size * 1000))
    # ejabberd has no limit for its own components, so the result can exceed the limit of the cluster.
    size = 1500 if route.server == EJABBERD else 300
    await check(route, f"a component gets a {size} kB result or an error",
                large_result(component, deployment.peers[route.server], size * 1000))
    await check(route, "a 600 kB message bounces and the messages behind it arrive", large_messages(component, user))


async def shared_listener(deployment, route):
    """With `global_routes`, ejabberd spreads the stanzas for all domains of a listener over all its connections."""
    user = await route.server.client()
    for component in [await deployment.component(route, role) for role in SHARED]:
        for identifier in [user.post("message", component.jid) for _ in range(100)]:
            await component.expect_id("all 100 messages", identifier)
        await component.round_trip(user)
        expect({len(copies) for copies in component.by_id.values()}, {1})


async def unknown_domain(route):
    user = await route.server.client()
    for name, type_ in (("message", "chat"), ("iq", "get")):
        identifier = user.post(name, f"bot@{route.domain('unknown')}", QUERY, type=type_)
        assert condition(await user.expect_id("an error", identifier))


async def slixmpp_survives(deployment, route):
    import slixmpp

    domain, peer = route.domain("slixmpp"), deployment.peers[route.server]
    bot = slixmpp.ComponentXMPP(domain, SECRET)
    ENDPOINTS.append(bot)
    bot.register_plugin("xep_0199")
    started = asyncio.Event()
    bot.add_event_handler("session_start", lambda _: started.set())
    bot.connect(*deployment.address(route, "slixmpp"))
    await started.wait()
    for nickname, type_ in (("Anna 🌻", "error"), ("𠮷田", "result"), ("ᴬ", "result"), ("민준 ㅋㅋ", "result")):
        sender = f"room@{peer.domain}/{nickname}"
        peer.post("message", domain, "<body>Hello</body>", sender=sender, type="groupchat")
        ping = peer.post("iq", domain, "<ping xmlns='urn:xmpp:ping'/>", sender=sender, type="get")
        expect((nickname, (await peer.expect_id("a reply", ping)).get("type")), (nickname, type_))
    await bot.disconnect()


async def run(deployment, server, check):
    _, uplink, s2s = server.routes
    check(uplink, "two domains on one listener get all their messages", shared_listener(deployment, uplink))
    for route in (uplink, s2s):
        check(route, "a stanza for an unknown domain bounces", unknown_domain(route))
        check(route, "no stanza ends the server's stream", fatal(deployment, route))
        if server == PROSODY:
            check(route, "slixmpp keeps its stream", slixmpp_survives(deployment, route))
    await asyncio.gather(*(sizes(deployment, route, check) for route in (uplink, s2s)))
