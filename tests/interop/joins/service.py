"""A room service with the habits of real ones. It runs in the test's process, so a crash only drops its connection."""

import asyncio
import contextlib
import dataclasses
import time
import xml.etree.ElementTree as ET
from collections.abc import Awaitable, Callable
from typing import Literal

from comparison.topology import SECRET
from driver.component import STANZAS, Component
from driver.endpoints import body, element, kind

MUC = "http://jabber.org/protocol/muc"
DISCO = "http://jabber.org/protocol/disco#info"
RESTART_SECONDS = 0.5
# The local part of an address that is no room.
CONTACT = "contact"
# A message with this text crashes the service.
POISON = "poison"

Connect = Callable[[], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]


def bare(jid: str) -> str:
    return jid.partition("/")[0]


def account(jid: str) -> str:
    return jid.partition("@")[0]


@dataclasses.dataclass
class Habits:
    # What a crash leaves.
    keeps: Literal["nothing", "rooms", "occupants"] = "rooms"
    # `forward` passes an occupant's self-ping on to the client, as jabber-muc does.
    iqs: Literal["answer", "forward", "result", "ignore", "refuse"] = "answer"
    # How a join is confirmed: with status 110 to the full or the bare JID, without that status, or not at all.
    # `wait` refuses it for the time being, and `ignore` also ignores the room's messages.
    joins: Literal["full", "bare", "plain", "wait", "ignore"] = "full"
    # As in biboumi, every room seems to exist, its creator is `admin` without status 201, and a change of affiliation
    # has no status 110.
    is_irc: bool = False
    # Whether a change of nickname begins with status 303.
    announces_renames: bool = True
    # Per account, how long after a start its iqs wait and its joins fail, as during a login of slidge.
    login_seconds: dict[str, float] = dataclasses.field(default_factory=dict)
    # Per account, how long a join takes. Like biboumi, the service ignores a leave meanwhile.
    join_seconds: dict[str, float] = dataclasses.field(default_factory=dict)
    # Per account, how long after its join the service crashes. At 0, it does not confirm the join.
    crash_seconds: dict[str, float] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Room:
    jid: str
    # The nickname of each full JID.
    occupants: dict[str, str] = dataclasses.field(default_factory=dict)
    # By account.
    affiliations: dict[str, str] = dataclasses.field(default_factory=dict)
    password: str | None = None
    is_members_only: bool = False
    history: list[str] = dataclasses.field(default_factory=list)


class Stream(Component):
    def __init__(self, service: "Service") -> None:
        super().__init__(service.domain)
        self.service = service

    def take(self, stanza: ET.Element) -> None:
        if kind(stanza) == "handshake":
            self.service.begin(self)
        if kind(stanza) in ("handshake", "error"):
            super().take(stanza)
        elif self.service.stream is self:
            self.service.handle(stanza)


class Service:
    def __init__(self, domain: str, connect: Connect) -> None:
        self.domain, self.connect, self.habits = domain, connect, Habits()
        self.rooms: dict[str, Room] = {}
        self.stream: Stream | None = None
        self.task: asyncio.Task[None] | None = None
        self.started, self.starts = 0.0, 0
        # Every stanza of all runs.
        self.received: list[ET.Element] = []
        # When each message for the contact has arrived, by its text.
        self.private: dict[str, float] = {}

    def start(self) -> None:
        self.task = asyncio.create_task(self.supervise())

    def stop(self) -> None:
        if self.task:
            self.task.cancel()
        self.crash()

    async def supervise(self) -> None:
        while True:
            stream = Stream(self)
            try:
                with contextlib.suppress(OSError):
                    await stream.log_in_on(await self.connect(), SECRET)
                    await asyncio.wait({stream.task})
            finally:
                if stream.writer:
                    stream.writer.transport.abort()
            self.stream = None
            await asyncio.sleep(RESTART_SECONDS)

    def begin(self, stream: Stream) -> None:
        self.stream, self.started, self.starts = stream, time.monotonic(), self.starts + 1

    def crash(self) -> None:
        if self.stream:
            self.stream.writer.close()
        self.stream = None
        if self.habits.keeps == "nothing":
            self.rooms.clear()
        for room in self.rooms.values() if self.habits.keeps == "rooms" else ():
            room.occupants.clear()

    def later(self, seconds: float, action: Callable[..., object], *arguments: object) -> None:
        """A crash cancels the action."""
        stream = self.stream
        asyncio.get_running_loop().call_later(seconds, lambda: self.stream is stream and action(*arguments))

    def send(self, name: str, sender: str, to: str, content: str = "", **attributes: str | None) -> None:
        if self.stream:
            self.stream.send(element(name, content, sender, to=to, **attributes))

    def respond(self, stanza: ET.Element, content: str = "", stanza_type: str = "result") -> None:
        self.send(kind(stanza), stanza.get("to"), stanza.get("from"), content, type=stanza_type, id=stanza.get("id"))

    def refuse(self, stanza: ET.Element, condition: str, error_type: str = "cancel") -> None:
        self.respond(stanza, f"<error type='{error_type}'><{condition} xmlns='{STANZAS}'/></error>", "error")

    def login_left(self, user: str) -> float:
        return self.started + self.habits.login_seconds.get(account(user), 0) - time.monotonic()

    def handle(self, stanza: ET.Element) -> None:
        self.received.append(stanza)
        if stanza.get("type") not in ("error", "result"):
            {"iq": self.on_request, "message": self.on_message, "presence": self.on_presence}[kind(stanza)](stanza)
        elif kind(stanza) == "iq" and (room := self.rooms.get(bare(stanza.get("to")))):
            self.forward(room, stanza)

    def forward(self, room: Room, iq: ET.Element) -> None:
        """Only between an occupant and itself."""
        if iq.get("from") in room.occupants:
            self.respond(iq, "".join(ET.tostring(it, "unicode") for it in iq), iq.get("type"))

    def on_request(self, iq: ET.Element, has_waited: bool = False) -> None:
        user, to, habit = iq.get("from"), iq.get("to"), self.habits.iqs
        room = self.rooms.get(bare(to))
        if habit == "ignore":
            return
        if habit == "refuse":
            self.refuse(iq, "not-acceptable")
        elif habit == "result" or "@" not in to:
            self.respond(iq)
        elif self.login_left(user) > 0 and has_waited:
            self.refuse(iq, "recipient-unavailable", "wait")
        elif self.login_left(user) > 0:
            self.later(min(10, self.login_left(user) + 0.01), self.on_request, iq, True)
        elif not room and not self.habits.is_irc:
            self.refuse(iq, "item-not-found")
        elif iq.find(f"{{{DISCO}}}query") is not None:
            features = [MUC, "muc_passwordprotected" if room and room.password else "muc_unsecured",
                        "muc_membersonly" if room and room.is_members_only else "muc_open"]
            content = "".join(element("feature", var=it) for it in features)
            self.respond(iq, f"<query xmlns='{DISCO}'><identity category='conference' type='text'/>{content}</query>")
        elif not room or user not in room.occupants:
            self.refuse(iq, "not-acceptable")
        elif to != f"{room.jid}/{room.occupants[user]}":
            self.refuse(iq, "item-not-found")
        elif habit == "forward":
            self.forward(room, iq)
        else:
            self.respond(iq)

    def on_message(self, message: ET.Element) -> None:
        user, room, text = message.get("from"), self.rooms.get(bare(message.get("to"))), body(message)
        if text == POISON:
            self.crash()
        elif account(message.get("to")) == CONTACT:
            self.private[text] = time.monotonic()
        elif room and user in room.occupants:
            room.history.append(text)
            for occupant in room.occupants:
                self.send("message", f"{room.jid}/{room.occupants[user]}", occupant, f"<body>{text}</body>",
                          type="groupchat", id=message.get("id"))
        elif self.habits.joins != "ignore":
            self.refuse(message, "not-acceptable")

    def on_presence(self, presence: ET.Element) -> None:
        user, (jid, _, nickname) = presence.get("from"), presence.get("to").partition("/")
        room = self.rooms.get(jid)
        is_occupant = room and user in room.occupants
        if account(jid) == CONTACT:
            return
        if presence.get("type") == "unavailable":
            if is_occupant:
                self.remove(room, user)
        elif presence.find(f"{{{MUC}}}x") is not None:
            if seconds := self.habits.join_seconds.get(account(user)):
                self.later(seconds, self.join, presence)
            else:
                self.join(presence)
        elif is_occupant:
            if nickname != room.occupants[user] and self.habits.announces_renames:
                self.announce(room, user, 303, presence_type="unavailable", nickname=nickname)
            room.occupants[user] = nickname
            self.announce(room, user)

    def refusal(self, room: Room, presence: ET.Element) -> tuple[str, str] | None:
        user, nickname = presence.get("from"), presence.get("to").partition("/")[2]
        affiliation = room.affiliations.get(account(user))
        if self.login_left(user) > 0 or self.habits.joins == "wait":
            return "internal-server-error", "wait"
        if affiliation == "outcast":
            return "forbidden", "auth"
        if room.is_members_only and not affiliation:
            return "registration-required", "auth"
        if room.password and presence.findtext(".//{*}password") != room.password:
            return "not-authorized", "auth"
        if any(taken == nickname and bare(other) != bare(user) for other, taken in room.occupants.items()):
            return "conflict", "cancel"
        return None

    def join(self, presence: ET.Element) -> None:
        user, (jid, _, nickname) = presence.get("from"), presence.get("to").partition("/")
        room, crash_seconds = self.rooms.get(jid) or Room(jid), self.habits.crash_seconds.get(account(user))
        if crash_seconds == 0:
            return self.crash()
        if self.habits.joins == "ignore":
            return None
        if refusal := self.refusal(room, presence):
            return self.refuse(presence, *refusal)
        is_new = jid not in self.rooms
        if is_new:
            self.rooms[jid], room.affiliations[account(user)] = room, "admin" if self.habits.is_irc else "owner"
        room.occupants[user] = nickname
        self.announce(room, user, *([201] if is_new and not self.habits.is_irc else []))
        limits = presence.find(".//{*}history")
        for text in room.history if limits is None or "0" not in limits.attrib.values() else ():
            delay = "<delay xmlns='urn:xmpp:delay' stamp='2020-01-01T00:00:00Z'/>"
            self.send("message", jid, user, f"<body>{text}</body>{delay}", type="groupchat")
        if crash_seconds:
            self.later(crash_seconds, self.crash)
        return None

    def remove(self, room: Room, user: str, *codes: int, has_110: bool = True) -> None:
        self.announce(room, user, *codes, presence_type="unavailable", has_110=has_110)
        del room.occupants[user]
        if not room.occupants and self.habits.keeps == "nothing":
            del self.rooms[room.jid]

    def promote(self, room: Room, user: str, affiliation: str) -> None:
        room.affiliations[account(user)] = affiliation
        self.announce(room, user, has_110=not self.habits.is_irc)

    def announce(self, room: Room, user: str, *codes: int, presence_type: str | None = None,
                 nickname: str | None = None, has_110: bool = True) -> None:
        """Sends the presence of `user` to every occupant. All with that nickname get it as their own."""
        own = room.occupants[user]
        item = element("item", affiliation=room.affiliations.get(account(user), "none"), nick=nickname,
                       role="none" if presence_type and not nickname else "participant")
        for occupant, other in room.occupants.items():
            is_own = other == own
            shown = [*codes, *([110] if is_own and has_110 and self.habits.joins != "plain" else [])]
            content = item + "".join(element("status", code=str(it)) for it in shown if is_own or it != 201)
            self.send("presence", f"{room.jid}/{own}", bare(occupant) if self.habits.joins == "bare" else occupant,
                      f"<x xmlns='{MUC}#user'>{content}</x>", type=presence_type)
