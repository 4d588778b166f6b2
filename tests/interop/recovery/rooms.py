"""The standby is a jabber-muc, which has none of the rooms."""

import asyncio
import functools
import os
import shutil
import signal

from comparison.rooms import codes, join, say
from driver import page
from driver.endpoints import Client, body, condition
from driver.report import expect
from replication import rooms
from replication.deployment import SECRET

from .chat import wait_until_none
from .deployment import CONNECTOR_PORT, DOMAIN, GATEWAYS, USERS
from .trial import Scenario, Trial, within

ROOM = f"lobby@{DOMAIN}"
INSTANT_ROOM = "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>"


async def start(trial: Trial, locks: bool) -> list[Client]:
    deployment = trial.deployment
    await trial.start_nodes()
    await deployment.start_server()
    for machine, roles in zip(GATEWAYS, [("active",), ("active", "standby")]):
        home = deployment.directory / machine / "muc"
        home.mkdir()
        shutil.chown(home, "_biboumi")
        config = rooms.CONFIG.format(
            domain=DOMAIN, address="127.0.0.1", port=CONNECTOR_PORT, secret=SECRET, home=home, node=machine)
        # Debian's configuration lacks this element, so a new room is locked until its owner configures it.
        (home / "muc.xml").write_text(page.changed(config, {"<defaults/>": ""}) if locks else config)
        deployment.start_gateway(machine, ["/usr/sbin/mu-conference", "-c", f"{home}/muc.xml"])
        await deployment.instances(DOMAIN, *roles)
    return [await deployment.log_in(name) for name in USERS]


async def enter(clients: list[Client]) -> None:
    """The first creates and configures the room, as a client does."""
    for name, client in zip(USERS, clients):
        assert await join(client, ROOM, name), f"{name} cannot join"
        if client is clients[0]:
            request = client.post("iq", ROOM, INSTANT_ROOM, type="set")
            expect(condition(await client.expect_id("the configuration", request)), None)
    await say(clients[-1], ROOM, f"hello {len(clients[0].received)}", clients)


async def takeover(trial: Trial, locks: bool) -> None:
    clients = await start(trial, locks)
    await enter(clients)
    seen = {client: len(client.received) for client in clients}

    def lacking(code: str) -> list[str]:
        return [it.jid for it in clients if not any(code in codes(stanza) for stanza in it.received[seen[it]:])]

    killed = trial.note("jabber-muc is killed")
    for pid in trial.deployment.machines["gateway1"].pids("mu-conference"):
        os.kill(pid, signal.SIGKILL)
    if locks:
        await trial.check("all occupants are told within 20 s", within(20, killed, wait_until_none(
            lambda: lacking("333"), "are not told")))
        await trial.check("another of them can create the room again", enter(clients[::-1]))
    else:
        await trial.check("all occupants are back", wait_until_none(lambda: lacking("110"), "are not back"))
        # Past the time that a new room has to prove that it is open.
        await asyncio.sleep(7)
        await trial.check("they talk", say(clients[0], ROOM, "still here", clients))


async def protected(trial: Trial, fields: dict[str, str]) -> None:
    """The owner protects the room after entering it. This jabber-muc sends no status 201."""
    owner, outsider, *_ = await start(trial, locks=False)
    assert await join(owner, ROOM, "owner")
    values = "".join(f"<field var='muc#roomconfig_{name}'><value>{it}</value></field>" for name, it in fields.items())
    request = owner.post("iq", ROOM, INSTANT_ROOM.replace("/>", f">{values}</x>"), type="set")
    expect(condition(await owner.expect_id("the configuration", request)), None)
    expect(await join(outsider, ROOM, "outsider"), None)
    trial.note("jabber-muc is killed")
    for pid in trial.deployment.machines["gateway1"].pids("mu-conference"):
        os.kill(pid, signal.SIGKILL)

    async def is_told() -> None:
        notice = await owner.expect("a notice", lambda stanza: "110" in codes(stanza))
        expect(codes(notice), ["110", "333"])
        assert "password or members-only" in notice.findtext("{*}status")

    async def keeps_secret() -> None:
        assert await join(outsider, ROOM, "outsider")
        secret = owner.post("message", ROOM, "<body>secret</body>", type="groupchat")
        assert condition(await owner.expect_id("a bounce", secret)), "the room took the message"
        assert "secret" not in map(body, outsider.received)
    await trial.check("the owner is told why the room is gone", is_told())
    await trial.check("an outsider reads nothing of the owner's", keeps_secret())


SCENARIOS: dict[str, Scenario] = {
    "locked-room": functools.partial(takeover, locks=True),
    "open-room": functools.partial(takeover, locks=False),
    "password-room": functools.partial(protected, fields={"passwordprotectedroom": "1", "roomsecret": "sesame"}),
    "members-room": functools.partial(protected, fields={"membersonly": "1"}),
}
