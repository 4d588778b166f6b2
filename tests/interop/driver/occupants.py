"""The people in a room. Each reports what it sends and receives to a ledger."""

import asyncio
from collections.abc import Hashable, Iterable

from . import irc
from .endpoints import Client, body, condition, kind
from .ledger import Ledger, Message
from .report import expect


class Occupant:
    """An XMPP user who has joined a room."""

    def __init__(self, ledger: Ledger, client: Client, room: str) -> None:
        self.ledger, self.client, self.room, self.name = ledger, client, room, client.jid
        self.position = len(client.received)
        self.departures: list[str] = []

    def __repr__(self) -> str:
        return self.name

    def say(self, text: str, receivers: Iterable[Hashable]) -> Message:
        self.client.post("message", self.room, f"<body>{text}</body>", type="groupchat", id=text)
        return self.ledger.send(text, self, receivers)

    def update(self) -> None:
        """Reports what has arrived since the last call. Fails if the connection has ended."""
        expect(self.client.ended, None)
        for stanza in self.client.received[self.position:]:
            if stanza.get("from", "").partition("/")[0] != self.room:
                continue
            if condition(stanza):
                self.ledger.bounce(stanza.get("id"), self, condition(stanza))
            elif kind(stanza) == "presence" and stanza.get("type") == "unavailable":
                self.departures.append(stanza.get("from"))
            elif body(stanza):
                self.ledger.receive(body(stanza), self)
        self.position = len(self.client.received)
        self.client.unclaimed.clear()


class IrcUser(irc.User):
    """A user on the other side of biboumi. IRC does not echo its messages, so it counts them as received."""

    def __init__(self, ledger: Ledger, nick: str, channel: str = irc.CHANNEL) -> None:
        super().__init__(nick, channel)
        self.ledger = ledger
        self.task: asyncio.Task[None] | None = None

    def __repr__(self) -> str:
        return self.nick

    async def join(self, server: irc.Server) -> None:
        await super().join(server)
        self.task = asyncio.create_task(self.listen())

    async def listen(self) -> None:
        while True:
            self.ledger.receive((await self.expect(f" PRIVMSG {self.channel} :(.*)"))[1], self)

    def say(self, text: str, receivers: Iterable[Hashable]) -> Message:
        self.send(f"PRIVMSG {self.channel} :{text}")
        message = self.ledger.send(text, self, receivers)
        self.ledger.receive(text, self)
        return message

    def update(self) -> None:
        """Fails if the connection has ended."""
        assert not self.task.done(), self.task.exception()


def has_any(reader: Occupant | IrcUser, messages: Iterable[Message]) -> bool:
    reader.update()
    return any(reader in message.reached for message in messages)
