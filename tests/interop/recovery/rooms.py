"""Two copies of jabber-muc share their spool, so the standby has the persistent rooms, without occupants."""

import functools
import os
import shutil
import signal

from comparison.rooms import codes, join, say
from driver import page
from driver.endpoints import Client
from driver.report import expect
from replication import rooms
from replication.deployment import SECRET

from .chat import wait_until_none
from .deployment import CONNECTOR_PORT, DOMAIN, GATEWAYS, USERS
from .trial import Scenario, Trial, within

ROOM = f"lobby@{DOMAIN}"
PASSWORD = "the password of the lobby"


async def start(trial: Trial, locks: bool = False) -> list[Client]:
    deployment = trial.deployment
    await trial.start_nodes()
    await deployment.start_server()
    home = deployment.directory / "muc"
    home.mkdir()
    shutil.chown(home, "_biboumi")
    config = rooms.CONFIG.format(
        domain=DOMAIN, address="127.0.0.1", port=CONNECTOR_PORT, secret=SECRET, home=home, node="a gateway")
    # Debian's configuration lacks this element, so a new room is locked until its owner configures it.
    (home / "muc.xml").write_text(page.changed(config, {"<defaults/>": ""}) if locks else config)
    for machine, roles in zip(GATEWAYS, [("active",), ("active", "standby")]):
        deployment.start_gateway(machine, ["/usr/sbin/mu-conference", "-c", f"{home}/muc.xml"])
        await deployment.instances(DOMAIN, *roles)
    return [await deployment.log_in(name) for name in USERS]


async def enter(clients: list[Client], **fields: str) -> None:
    """The first creates and configures the room, as a client does."""
    for name, client in zip(USERS, clients):
        assert await join(client, ROOM, name), f"{name} cannot join"
        if client is clients[0]:
            await rooms.configure(client, ROOM, **fields)
    await say(clients[-1], ROOM, f"hello {len(clients[0].received)}", clients)


async def kill(trial: Trial, clients: list[Client], are_told: bool) -> None:
    seen = {client: len(client.received) for client in clients}

    def others() -> list[tuple[str, list[list[str]]]]:
        own = {it.jid: [codes(stanza) for stanza in it.received[seen[it]:] if "110" in codes(stanza)] for it in clients}
        return [(jid, it) for jid, it in own.items() if ["333" in shown for shown in it] != [are_told]]

    killed = trial.note("jabber-muc is killed")
    for pid in trial.deployment.machines["gateway1"].pids("mu-conference"):
        os.kill(pid, signal.SIGKILL)
    await trial.check(f"the occupants are {'told' if are_told else 'back'} within 10 s",
                      within(10, killed, wait_until_none(others, "have got other status codes")))


async def temporary(trial: Trial, locks: bool) -> None:
    clients = await start(trial, locks)
    await enter(clients)
    await kill(trial, clients, are_told=True)
    await trial.check("another of them can create the room again", enter(clients[::-1]))


async def persistent(trial: Trial) -> None:
    clients = await start(trial)
    await enter(clients, persistentroom="1")
    await kill(trial, clients, are_told=False)
    await trial.check("they talk", say(clients[0], ROOM, "still here", clients))


async def stays_out(outsider: Client) -> None:
    expect(await join(outsider, ROOM, "outsider"), None)


async def members_only(trial: Trial) -> None:
    owner, outsider, *_ = await start(trial)
    await enter([owner], persistentroom="1", membersonly="1")
    await kill(trial, [owner], are_told=False)
    await trial.check("an outsider is still refused", stays_out(outsider))


async def password(trial: Trial) -> None:
    owner, guest, outsider, *_ = await start(trial)
    await enter([owner], persistentroom="1", passwordprotectedroom="1", roomsecret=PASSWORD)
    assert await join(guest, ROOM, "guest", f"<password>{PASSWORD}</password>"), "the guest cannot join"
    await kill(trial, [guest], are_told=True)
    await trial.check("an outsider is still refused", stays_out(outsider))

    async def returns() -> None:
        assert await join(guest, ROOM, "guest", f"<password>{PASSWORD}</password>"), "the guest is refused"
    await trial.check("the guest can join again", returns())


SCENARIOS: dict[str, Scenario] = {
    "locked-room": functools.partial(temporary, locks=True),
    "open-room": functools.partial(temporary, locks=False),
    "persistent-room": persistent,
    "members-room": members_only,
    "password-room": password,
}
