"""The standby takes over under difficult conditions."""

import asyncio
import functools
import signal

from comparison.rooms import codes, join, leave, say
from driver import irc, page
from driver.endpoints import body, condition, eventually
from driver.ledger import MAY_BOUNCE, Ledger
from driver.report import expect
from replication.deployment import SECRET

from .chat import Member, wait_until_none
from .deployment import BIBOUMI_CONFIG, CONFIG, DOMAIN, GATEWAYS, IRC, PROSODY, USERS, GuideDeployment
from .trial import Scenario, Trial, within

LISTENER_KEYS = """port = 8888
password_file = "irc.secret"
conflict_behaviour = "share"
balance = "standby"
hold = 15000
ping_timeout = 10000
rejoin = true
disconnect_revoked = false
"""
UPLINK = f'[[uplink]]\nserver = "{PROSODY}:5347"\ndomains = ["{DOMAIN}"]\npassword = "{SECRET}"\nrequired = true\n'


class UndeclaredDeployment(GuideDeployment):
    """The gateway has its listener's secret and settings, which let its connection outlast a change of that secret."""

    async def declare_gateway(self) -> None:
        for name in self.node_names:
            config = self.file(name, CONFIG)
            config.write_text(page.changed(config.read_text(), {"port = 8888": LISTENER_KEYS}) + UPLINK)
            self.append(name, "/etc/switchyard/irc.secret", SECRET)


async def power_loss(trial: Trial) -> None:
    """ngircd keeps the nicknames of the dead biboumi until its pings time out, after up to 140 s."""
    deployment, chat = trial.deployment, trial.chat
    await trial.start()
    lost = trial.note("gateway1 loses power")
    deployment.machines["gateway1"].power_off()
    await trial.check("users are told of the conflict within 30 s", within(30, lost, wait_until_none(
        lambda: [it for it in chat.members if "333" not in it.removal()], "are not told")))

    async def rejoin() -> None:
        await irc.wait_until_gone(deployment.ircd, USERS, 180)
        await chat.join(chat.members)
        await chat.talk()
    await trial.check("they can rejoin when IRC has freed their nicknames", rejoin())
    await trial.check_no_harm()

    running = deployment.biboumis()
    trial.note("gateway1 boots")
    deployment.machines["gateway1"].power_on()
    deployment.start_gateway("gateway1")

    async def returns() -> None:
        await deployment.instances(DOMAIN, "active", "standby")
        await chat.talk()
        await trial.same_gateway(running)
    await trial.check("the machine returns as the standby", returns())


async def rotated_secret(trial: Trial) -> None:
    deployment, chat = trial.use(UndeclaredDeployment), trial.chat
    await trial.start()
    secret = "another secret"
    for name in GATEWAYS:
        deployment.file(name, "/etc/biboumi/irc.secret").write_text(secret)
        deployment.append(name, BIBOUMI_CONFIG, f"password={secret}\n")
    for name in deployment.node_names:
        deployment.file(name, "/etc/switchyard/irc.secret").write_text(secret)
        await deployment.reload(name)
    killed = trial.note("the secret has changed, and biboumi is killed")
    deployment.signal_biboumi(signal.SIGKILL)
    await trial.check("the standby takes over", within(30, killed, chat.talk()))

    running = deployment.biboumis()
    expect(list(running), ["gateway2"])
    [node] = [row["node"] for row in await deployment.rows(DOMAIN) if row["role"] == "active"]
    trial.note(f"{node} restarts")
    await deployment.stop_nodes([node], signal.SIGTERM)
    deployment.launch_nodes([node])
    await deployment.nodes_ready()
    await trial.check("users talk after its node has restarted", chat.talk())
    await trial.check("the gateway has kept running", trial.same_gateway(running))
    await trial.check_no_harm()


async def invite_only(trial: Trial) -> None:
    deployment, chat = trial.deployment, trial.chat
    await trial.start()
    operator = chat.witnesses["#tea"]
    operator.send("MODE #tea +i")
    # The server has applied the mode once it passes on the operator's next message.
    await chat.talk()
    barred = [member for member in chat.members if member.witness is operator]
    chat.members = [member for member in chat.members if member not in barred]
    trial.note("#tea is invite-only, and biboumi is killed")
    deployment.signal_biboumi(signal.SIGKILL)
    await wait_until_none(lambda: [] if "gateway2" in deployment.biboumis() else ["gateway2"], "runs no biboumi")
    started = trial.note("the standby has started biboumi")
    pings = {it: it.client.post("iq", it.address, "<ping xmlns='urn:xmpp:ping'/>", type="get") for it in barred}
    for member in barred:
        chat.write(member)

    def unanswered() -> list:
        return [it for it, ping in pings.items() if not any(map(condition, it.client.by_id.get(ping, [])))]

    await asyncio.gather(
        trial.check("its users are told within 35 s", within(35, started, wait_until_none(
            lambda: [it for it in barred if "333" not in it.removal()], "are not told", 60))),
        trial.check("their self-pings fail within 10 s", within(10, started, wait_until_none(
            unanswered, "have no error"))),
        trial.check("the other channel carries on", chat.talk()))
    await trial.check_no_harm()


async def departure(trial: Trial) -> None:
    """A suspended biboumi is replaced after `ping_timeout`, and a killed one at once."""
    deployment, chat = trial.deployment, trial.chat
    await trial.start()
    for how, state in ((signal.SIGSTOP, "suspended"), (signal.SIGKILL, "killed")):
        await deployment.instances(DOMAIN, "active", "standby")
        leaver = chat.members.pop(0)
        trial.note(f"biboumi is {state}, and {leaver} leaves")
        deployment.signal_biboumi(how)
        leaver.client.post("presence", leaver.address, type="unavailable")
        await trial.check("the others carry on", chat.talk(60))
        await trial.check(f"{leaver.nick} stays out", chat.only_members_are_on_irc())
    await trial.check_no_harm()


async def private_messages(trial: Trial, loses_power: bool) -> None:
    """The new biboumi discards private messages until IRC has admitted their sender."""
    deployment, person = trial.deployment, irc.User("person")
    await trial.start()
    await person.join(deployment.ircd)
    client, ledger = trial.chat.members[0].client, Ledger()

    async def listen() -> None:
        while True:
            ledger.receive((await person.expect(" PRIVMSG person :(.*)"))[1], person.nick)

    async def account() -> str:
        for stanza in filter(condition, client.received):
            ledger.bounce(stanza.get("id"), client.jid, condition(stanza))
        # After a conflict, IRC refuses each of them. biboumi tells the user in a chat message, and sends no bounce.
        refusals = sum("Connection not registered" in (body(it) or "") for it in client.received)
        lost = [it for it in ledger.messages.values() if it.missing and not it.bounce]
        refused = lost[:refusals] if loses_power else []
        tally = ledger.check([it for it in ledger.messages.values() if it not in refused], MAY_BOUNCE)
        return f"{tally}; {len(refused)} refused by IRC"
    listening = asyncio.create_task(listen())
    if loses_power:
        trial.note("gateway1 loses power")
        deployment.machines["gateway1"].power_off()
    else:
        trial.note("biboumi is killed")
        deployment.signal_biboumi(signal.SIGKILL)
        await wait_until_none(lambda: [] if "gateway2" in deployment.biboumis() else ["gateway2"], "runs no biboumi")
    count, pause = (30, 1) if loses_power else (8, 0.05)
    for text in (f"private{number}" for number in range(count)):
        ledger.send(text, client.jid, [person.nick])
        client.post("message", f"person%{IRC}@{DOMAIN}", f"<body>{text}</body>", type="chat", id=text)
        await asyncio.sleep(pause)
    await trial.check("each has arrived, bounced or been refused", eventually(account, 60))
    listening.cancel()
    if loses_power:
        deployment.machines["gateway1"].power_on()
        deployment.start_gateway("gateway1")


async def enter_own_channel(trial: Trial) -> tuple[str, Member, Member]:
    """Only users of the gateway are in the channel, so it ends with biboumi. Returns it, its operator, and a
    guest who has connected to IRC earlier."""
    await trial.start()
    room, (guest, operator, *_) = f"#private%{IRC}@{DOMAIN}", trial.chat.members
    assert await join(operator.client, room, operator.nick)
    return room, operator, guest


async def guest_is_told(trial: Trial, room: str, guest: Member) -> None:
    guest.client.unclaimed.clear()
    trial.note("biboumi is killed")
    trial.deployment.signal_biboumi(signal.SIGKILL)

    async def is_told() -> None:
        notice = await guest.client.expect("a notice", lambda it: it.get("from", "").startswith(room) and codes(it))
        expect(codes(notice), ["110", "333"])
    await trial.check("the guest is told", is_told())
    await trial.check("the other channels carry on", trial.chat.talk())

    async def is_out() -> None:
        visitor = irc.User("visitor")
        await visitor.join(trial.deployment.ircd)
        visitor.send(f"WHOIS {guest.nick}")
        expect((await visitor.expect(r" 319 \S+ \S+ :(.*)"))[1].split(), [guest.witness.channel])
    await trial.check("the guest is not in the channel", is_out())


async def channel_key(trial: Trial) -> None:
    room, operator, guest = await enter_own_channel(trial)
    operator.client.post("message", room, "<body>/mode +k sesame</body>", type="groupchat")
    await operator.client.expect("the new mode", lambda stanza: "[+k" in (body(stanza) or ""))
    assert await join(guest.client, room, guest.nick, "<password>sesame</password>")
    await guest_is_told(trial, room, guest)


async def emptied_channel(trial: Trial) -> None:
    """The replay would make the guest the operator."""
    room, operator, guest = await enter_own_channel(trial)
    assert await join(guest.client, room, guest.nick)
    await leave(operator.client, f"{room}/{operator.nick}")
    await guest_is_told(trial, room, guest)


async def own_channel(trial: Trial) -> None:
    """The guest would become the operator if the replays kept their order."""
    room, operator, guest = await enter_own_channel(trial)
    assert await join(guest.client, room, guest.nick)
    guest.client.unclaimed.clear()
    trial.note("biboumi is killed")
    trial.deployment.signal_biboumi(signal.SIGKILL)

    async def carry_on() -> None:
        own = await guest.client.expect("its presence", lambda it: it.get("from", "").startswith(room) and codes(it))
        expect((own.get("type"), own.find("{*}x/{*}item").get("affiliation")), (None, "none"))
        await say(operator.client, room, "still here", [operator.client, guest.client])
    await trial.check("both carry on, and the guest is no operator", carry_on())


SCENARIOS: dict[str, Scenario] = {
    "power-loss": power_loss,
    "private-messages": functools.partial(private_messages, loses_power=False),
    "private-power-loss": functools.partial(private_messages, loses_power=True),
    "channel-key": channel_key,
    "own-channel": own_channel,
    "emptied-channel": emptied_channel,
    "invite-only": invite_only,
    "departure": departure,
    "rotated-secret": rotated_secret,
}
