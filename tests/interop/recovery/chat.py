"""Prosody's users in two IRC channels, and what they and an IRC user in each channel can see."""

import asyncio
import time
import xml.etree.ElementTree as ET
from collections.abc import Callable

from comparison.rooms import codes, join
from driver import irc
from driver.endpoints import IDS, Client, body, eventually, kind
from driver.ledger import Exemptions, Ledger, Message
from driver.occupants import IrcUser, Occupant, has_any
from driver.report import PATIENCE, expect
from replication.deployment import HOST

from .deployment import DOMAIN, IRC, PROSODY, USERS, GuideDeployment
from .silence import Traffic

CHANNELS = {"#tea": ("anna", "ben", "cleo"), "#coffee": ("cleo", "dirk")}


async def wait_until_none(faults: Callable[[], list], what: str, seconds: float = PATIENCE) -> None:
    deadline = time.monotonic() + seconds
    while found := faults():
        assert time.monotonic() < deadline, f"after {seconds:.0f} s, {len(found)} {what}: {found[:6]}"
        await asyncio.sleep(0.05)


class RoomClient(Client):
    """Counts each message of an occupant as a reply. A room reflects the user's own messages too."""

    def __init__(self, traffic: Traffic) -> None:
        super().__init__(HOST)
        self.traffic = traffic

    def take(self, stanza: ET.Element) -> None:
        super().take(stanza)
        if stanza.get("type") == "groupchat" and body(stanza) and "/" in stanza.get("from", ""):
            self.traffic.reply()


class Member(Occupant):
    """One user in one channel."""

    def __init__(self, client: Client, nick: str, witness: IrcUser) -> None:
        super().__init__(witness.ledger, client, f"{witness.channel}%{IRC}@{DOMAIN}")
        self.nick, self.witness, self.name = nick, witness, f"{nick} in {witness.channel}"
        self.address, self.joined_at = f"{self.room}/{nick}", 0

    async def join(self) -> None:
        assert await join(self.client, self.room, self.nick, "<history maxchars='0'/>"), f"{self} cannot join"
        self.joined_at = len(self.client.received)

    def departures_of(self, other: "Member") -> list[ET.Element]:
        return [it for it in self.client.received[self.joined_at:]
                if (kind(it), it.get("type"), it.get("from")) == ("presence", "unavailable", other.address)]

    def removal(self) -> list[str]:
        """The status codes with which the user was told of being out, or none."""
        return next((codes(it) for it in self.departures_of(self) if "110" in codes(it)), [])


class Chat:
    def __init__(self, deployment: GuideDeployment) -> None:
        self.deployment, self.ledger = deployment, Ledger()
        self.witnesses = {channel: IrcUser(self.ledger, f"{channel[1:]}pot", channel) for channel in CHANNELS}
        self.members: list[Member] = []
        # The users' messages that `account` judges.
        self.sent: list[Message] = []
        self.traffic = Traffic()

    async def open_channels(self) -> None:
        """The IRC users come first, which makes them operators."""
        await asyncio.gather(*(witness.join(self.deployment.ircd) for witness in self.witnesses.values()))

    async def enter(self) -> None:
        clients = {name: RoomClient(self.traffic) for name in USERS}
        for name, client in clients.items():
            await client.log_in(PROSODY, name)
        self.members = [Member(clients[name], name, self.witnesses[channel])
                        for channel, names in CHANNELS.items() for name in names]
        await self.join(self.members)

    async def join(self, members: list[Member]) -> None:
        for member in members:
            await member.join()
            self.traffic.reply()

    def write(self, member: Member) -> Message:
        self.traffic.request(time.monotonic())
        self.sent.append(member.say(f"{member.nick}-{next(IDS)}", [member.witness]))
        return self.sent[-1]

    def write_on_irc(self) -> list[Message]:
        """Writes one message in each channel."""
        if any(not (member.client.ended or member.removal()) for member in self.members):
            self.traffic.request(time.monotonic())
        messages = []
        for witness in self.witnesses.values():
            witness.update()
            readers = [member for member in self.members if member.witness is witness]
            messages.append(witness.say(f"irc-{next(IDS)}", readers))
        return messages

    async def write_for(self, seconds: float, count: int) -> list[Message]:
        """The members take turns to write `count` messages. Returns what the IRC users wrote, once in each round."""
        began, from_irc = time.monotonic(), []
        for number in range(count):
            self.write(self.members[number % len(self.members)])
            if number % len(self.members) == 0:
                from_irc.extend(self.write_on_irc())
            await asyncio.sleep(began + seconds * (number + 1) / count - time.monotonic())
        return from_irc

    async def talk(self, seconds: float = PATIENCE, may_be_told: bool = False) -> None:
        """Waits until every member has read a new message from IRC, and has then been read there.

        A member who is told of being out fails this, unless `may_be_told`."""
        deadline = time.monotonic() + seconds
        from_irc: list[Message] = []
        replies: dict[Member, list[Message]] = {member: [] for member in self.members}
        asked, replied = 0.0, dict.fromkeys(self.members, 0.0)
        while True:
            now, removed = time.monotonic(), {it: it.removal() for it in self.members if it.removal()}
            assert may_be_told or not removed, f"removed, with these status codes: {removed}"
            waiting = [it for it in self.members
                       if it not in removed and not has_any(it.witness, replies[it])]
            if not waiting:
                return
            deaf = [it for it in waiting if not has_any(it, from_irc)]
            assert now < deadline, f"after {seconds:.0f} s, these are cut off and not told: {waiting}; deaf: {deaf}"
            if deaf and now > asked + 0.25:
                from_irc.extend(self.write_on_irc())
                asked = now
            for member in (it for it in waiting if it not in deaf):
                # biboumi passes on one message per second and user, so only a bounce is repeated soon.
                wait = 3 * sum(not reply.bounce for reply in replies[member])
                if not replies[member] or now > replied[member] + (0.25 if replies[member][-1].bounce else wait):
                    replies[member].append(self.write(member))
                    replied[member] = now
            await asyncio.sleep(0.02)

    async def account(self, may_bounce: bool = True) -> str:
        """Every message of a user has reached IRC once and in order, or has bounced."""
        # Contract U7 and C5: a message that has arrived can bounce as well.
        exemptions = Exemptions(bounce=lambda message: may_bounce or not message.missing)

        async def check() -> str:
            waiting = {message.sender for message in self.sent if message.missing}
            for reader in {*waiting, *self.members, *self.witnesses.values()}:
                reader.update()
            return str(self.ledger.check(self.sent, exemptions))
        return await eventually(check)

    async def all_read(self, from_irc: list[Message]) -> str:
        async def check() -> str:
            for member in self.members:
                member.update()
            return str(self.ledger.check(from_irc))
        return await eventually(check, 10)

    async def nobody_left(self) -> None:
        seen = [(member, other, codes(stanza)) for member in self.members for other in self.members
                if other.room == member.room for stanza in member.departures_of(other)]
        assert not seen, f"the first saw the second leave: {seen[:6]}"

    async def only_members_are_on_irc(self) -> None:
        """Asks from outside the channels, because a message in one would reveal a session that has ended."""
        visitor = irc.User(next(IDS))
        await visitor.join(self.deployment.ircd)

        async def check() -> None:
            visitor.send(f"ISON {' '.join(USERS)}")
            expect(set((await visitor.expect(r" 303 \S+ :(.*)"))[1].split()), {it.nick for it in self.members})
        await eventually(check)

    async def back_or_told(self, seconds: float) -> str:
        """Each member can talk or is told of being out. The latter join again, and then all can talk."""
        await self.talk(seconds, may_be_told=True)
        told = [member for member in self.members if member.removal()]
        await self.join(told)
        await self.talk()
        return f"{len(self.members) - len(told)} back, {len(told)} told"
