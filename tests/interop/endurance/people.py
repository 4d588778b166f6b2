"""The members of the flows. Each reports what it sends and receives to the ledger."""

import asyncio
import logging
import time
import xml.etree.ElementTree as ET

from comparison.rooms import codes
from driver import irc
from driver.endpoints import Client, Endpoint, body, condition, kind
from replication.deployment import HOST, PROSODY, SECRET

from .history import Flow, History, Member, Place

JOIN = "<x xmlns='http://jabber.org/protocol/muc'><history maxchars='0' maxstanzas='0'/></x>"
JOIN_RETRY_SECONDS = 10
LOG = logging.getLogger("people")


class Person:
    def __init__(self, ledger: History, name: str, place: Place) -> None:
        self.ledger, self.member = ledger, Member(name, place)

    def say(self, flow: Flow) -> None:
        raise NotImplementedError

    def number(self, flow: Flow) -> str:
        return self.ledger.number(flow, self.member, time.monotonic())


class XmppPerson(Person):
    """`addresses` has the room or the other member of each flow in which it can write now."""

    def __init__(self, ledger: History, name: str, place: Place) -> None:
        super().__init__(ledger, name, place)
        self.endpoint: Endpoint = Endpoint(name)
        self.addresses: dict[Flow, str] = {}
        self.removed_from: set[str] = set()

    @property
    def is_connected(self) -> bool:
        return self.endpoint.task is not None and not self.endpoint.task.done()

    def attach(self, endpoint: Endpoint) -> None:
        """Takes over the endpoint's messages, which it would otherwise keep for ever."""
        keep = endpoint.take

        def take(stanza: ET.Element) -> None:
            if kind(stanza) != "message" or condition(stanza):
                LOG.info("%s: %s", self.member.name, ET.tostring(stanza, "unicode"))
            if stanza.get("type") == "unavailable" and "110" in codes(stanza):
                self.removed_from.add(stanza.get("from", "").partition("/")[0])
            if kind(stanza) != "message":
                keep(stanza)
            elif error := condition(stanza):
                self.ledger.bounce(stanza.get("id", ""), self.member, error)
            elif text := body(stanza):
                self.ledger.receive(text, self.member)

        # Waiting messages can arrive together with the handshake.
        for stanza in [it for it in endpoint.received if kind(it) == "message"]:
            take(stanza)
        endpoint.take = take
        if self.endpoint.writer:
            self.endpoint.writer.close()
        self.endpoint = endpoint

    def say(self, flow: Flow) -> None:
        if self.is_connected and flow in self.addresses and self.addresses[flow] not in self.removed_from:
            text = self.number(flow)
            self.endpoint.post("message", self.addresses[flow], f"<body>{text}</body>", id=text,
                               type="groupchat" if flow.is_room else "chat")


class User(XmppPerson):
    def __init__(self, ledger: History, name: str) -> None:
        super().__init__(ledger, name, Place.SERVER)

    async def log_in(self) -> None:
        """Each session has a new resource. The initial presence fetches the messages that the server has stored."""
        client = Client(HOST)
        await client.log_in(PROSODY, self.member.name)
        self.addresses = {flow: address for flow, address in self.addresses.items() if not flow.is_room}
        self.attach(client)
        client.post("presence", None)

    async def join(self, flow: Flow, room: str, suffix: str = "") -> None:
        """After the server was killed, a room can still hold the nickname for the previous session."""
        def is_response(stanza: ET.Element) -> bool:
            is_own = stanza.get("from") == occupant or "110" in codes(stanza)
            return stanza.get("from", "").startswith(room) and bool(condition(stanza) or is_own) and (
                stanza.get("type") != "unavailable")

        occupant = f"{room}/{self.member.name}{suffix}"
        self.endpoint.unclaimed[:] = [it for it in self.endpoint.unclaimed if not is_response(it)]
        self.endpoint.post("presence", occupant, JOIN)
        response = await asyncio.wait_for(self.endpoint.receive(is_response), JOIN_RETRY_SECONDS)
        if condition(response) == "conflict" and len(suffix) < 3:
            return await self.join(flow, room, f"{suffix}_")
        assert not condition(response), f"{occupant}: {condition(response)}"
        self.addresses[flow] = room
        self.removed_from.discard(room)


class Bot(XmppPerson):
    def __init__(self, ledger: History, domain: str, connector: tuple[str, int]) -> None:
        super().__init__(ledger, domain, Place.CONNECTOR)
        self.connector = connector

    async def connect(self) -> None:
        endpoint = Endpoint(self.member.name)
        await endpoint.connect(self.connector, SECRET)
        self.attach(endpoint)

    async def follow_reset(self) -> None:
        await asyncio.wait({self.endpoint.task})
        assert "reset" in self.endpoint.ended, self.endpoint.ended
        await self.connect()


class IrcUser(Person):
    def __init__(self, ledger: History, name: str) -> None:
        super().__init__(ledger, name, Place.IRC)
        self.user = irc.User(name)

    async def listen(self) -> None:
        while True:
            self.ledger.receive((await self.user.expect(f" PRIVMSG {irc.CHANNEL} :(.*)"))[1], self.member)

    def say(self, flow: Flow) -> None:
        self.user.send(f"PRIVMSG {irc.CHANNEL} :{self.number(flow)}")
