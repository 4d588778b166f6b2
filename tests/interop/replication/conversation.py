"""Steady traffic in one room."""

import asyncio
import itertools

from driver.endpoints import IDS, eventually
from driver.ledger import STRICT, Exemptions, Ledger, Message, Tally
from driver.occupants import IrcUser, Occupant, has_any

# A speaker slows down while this many of its messages are on their way, so that a slow machine builds no backlog.
WINDOW = 5
SLOW_SECONDS = 1
# `soak` ties each loss to its fault. Here, traffic only has to recover without a duplicate or a departure.
LOSSY = Exemptions(
    bounce=lambda message: True, loss=lambda message, receiver: "a node or copy ended", reordering=lambda message: True)


class Conversation:
    """Every member speaks once per `interval` seconds, from construction until `finish`."""

    def __init__(self, ledger: Ledger, members: list[Occupant | IrcUser], interval: float) -> None:
        self.ledger, self.members, self.interval = ledger, members, interval
        self.sent: dict[Occupant | IrcUser, list[Message]] = {member: [] for member in members}
        self.prefix = f"{next(IDS)}-"
        self.tasks = [asyncio.create_task(self.speak(member)) for member in members]

    async def speak(self, member: Occupant | IrcUser) -> None:
        index = self.members.index(member)
        await asyncio.sleep(self.interval * index / len(self.members))
        for number in itertools.count():
            self.sent[member].append(member.say(f"{self.prefix}{index}-{number}", self.members))
            await asyncio.sleep(self.interval)
            if number >= WINDOW and self.deaf_to(self.sent[member][-WINDOW:]):
                await asyncio.sleep(SLOW_SECONDS)

    def deaf_to(self, messages: list[Message]) -> list[Occupant | IrcUser]:
        """The members who have received none of these messages."""
        return [member for member in self.members if not has_any(member, messages)]

    async def flows(self) -> None:
        """Waits until a message that each member sends from now on has reached every member."""
        starts = {member: len(sent) for member, sent in self.sent.items()}

        async def check() -> None:
            for speaker, start in starts.items():
                deaf = self.deaf_to(self.sent[speaker][start:])
                errors = [message.bounce for message in self.sent[speaker] if message.bounce]
                assert not deaf, f"{deaf} do not hear {speaker}, whose last errors are {errors[-2:]}"
        await eventually(check)

    async def finish(self, exemptions: Exemptions = STRICT) -> Tally:
        """No exemption covers a member's last message, which it sent after traffic had recovered."""
        async def check() -> Tally:
            for speaker, sent in self.sent.items():
                deaf = self.deaf_to(sent[-1:])
                assert not deaf, f"{deaf} missed the last message of {speaker}"
            return self.ledger.check(itertools.chain(*self.sent.values()), exemptions)

        try:
            await self.flows()
        finally:
            for task in self.tasks:
                task.cancel()
        tally = await eventually(check)
        for member in self.members:
            if isinstance(member, Occupant):
                assert not member.departures, f"{member} saw {member.departures} leave"
        return tally
