"""A component and a client that send XML as given and record every stanza they receive."""

import asyncio
import base64
import contextlib
import itertools
import xml.etree.ElementTree as ET
from xml.sax.saxutils import quoteattr

from .component import Component
from .report import PATIENCE
from .servers import PASSWORD

IDS = (f"id{number}" for number in itertools.count())
# asyncio holds tasks weakly: without this list, the garbage collector would close idle connections at random.
ENDPOINTS = []


def element(name, content="", sender=None, **attributes):
    """Serializes an element. `sender` is its `from`; attributes that are None are omitted."""
    pairs = {"from": sender, **attributes}.items()
    written = "".join(f" {key}={quoteattr(value)}" for key, value in pairs if value is not None)
    return f"<{name}{written}>{content}</{name}>"


def kind(stanza):
    return stanza.tag.rpartition("}")[2]


def body(stanza):
    return stanza.findtext("{*}body")


def condition(stanza):
    """The condition of an error stanza, or None."""
    return next((kind(child) for child in stanza.findall("{*}error/*") if kind(child) != "text"), None)


async def eventually(check, seconds=PATIENCE):
    """Repeats an async function until it raises no AssertionError."""
    deadline = asyncio.get_running_loop().time() + seconds
    while asyncio.get_running_loop().time() < deadline:
        with contextlib.suppress(AssertionError):
            return await check()
        await asyncio.sleep(0.25)
    return await check()


class Endpoint(Component):
    """A component that never replies by itself."""

    def __init__(self, domain):
        super().__init__(domain)
        self.jid = f"bot@{domain}/home"
        self.received = []
        self.by_id = {}
        ENDPOINTS.append(self)

    def take(self, stanza):
        if kind(stanza) == "error":
            raise ConnectionError(ET.tostring(stanza, "unicode"))
        self.unclaimed.append(stanza)
        self.received.append(stanza)
        self.by_id.setdefault(stanza.get("id"), []).append(stanza)

    def post(self, name, to, content="", **attributes):
        """Sends a stanza and returns its id."""
        attributes = {"sender": self.jid, "id": next(IDS)} | attributes
        self.send(element(name, content, to=to, **attributes))
        return attributes["id"]

    async def expect(self, what, wanted):
        try:
            return await asyncio.wait_for(self.receive(wanted), PATIENCE)
        except TimeoutError:
            last = [(kind(stanza), stanza.attrib, condition(stanza)) for stanza in self.received[-2:]]
            raise AssertionError(f"{self.jid} did not receive {what}; last stanzas: {last}") from None

    async def expect_id(self, what, identifier):
        return await self.expect(what, lambda stanza: stanza.get("id") == identifier)

    async def request(self, to, payload):
        return await self.expect_id(f"a reply from {to}", self.post("iq", to, payload, type="get"))

    async def round_trip(self, other):
        """Sends a message each way, behind everything that was sent before."""
        for sender, receiver in ((self, other), (other, self)):
            await receiver.expect_id(f"a message from {sender.jid}", sender.post("message", receiver.jid))


class Client(Endpoint):
    async def log_in(self, address, user):
        self.reader, self.writer = await asyncio.open_connection(address, 5222)
        self.task = asyncio.create_task(self.read())
        await self.negotiate()
        credentials = base64.b64encode(f"\0{user}\0{PASSWORD}".encode()).decode()
        self.send(element("auth", credentials, xmlns="urn:ietf:params:xml:ns:xmpp-sasl", mechanism="PLAIN"))
        await self.expect("SASL success", lambda stanza: kind(stanza) == "success")
        await self.negotiate()
        bind = self.post("iq", None, "<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/>", type="set", sender=None)
        self.jid = (await self.expect_id("its address", bind)).findtext(".//{*}jid")

    async def negotiate(self):
        self.open_stream("xmlns='jabber:client' version='1.0'")
        await self.expect("stream features", lambda stanza: kind(stanza) == "features")
