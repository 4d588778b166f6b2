"""One situation on one route: a room service, its users at Prosody, and the harm that they suffer."""

import asyncio
import collections
import contextlib
import dataclasses
import pathlib
import time
import xml.etree.ElementTree as ET
from collections.abc import Callable

from comparison.deployment import ComparisonDeployment
from comparison.rooms import codes
from comparison.topology import PROSODY
from driver.endpoints import IDS, Client, body, condition, kind
from driver.report import PATIENCE

from .service import CONTACT, MUC, Room, Service, account, bare

ACCOUNTS = ("anna", "ben", "cleo", "dirk")
DIRECT, NODE, CONNECTOR, COMMAND = "direct", "node", "connector", "command"
# What a loaded machine may add to a time that the contract states.
SLACK = 4


@dataclasses.dataclass
class Letter:
    """A message of a user, and its fate."""

    sent: float
    is_reflected: bool = False
    bounce: str | None = None
    bounced: float | None = None


class User(Client):
    """Like most clients, it believes what it is told, and does not rejoin by itself."""

    def __init__(self) -> None:
        super().__init__(PROSODY.domain)
        # Its address in each room that it believes to be in, and in each that it has asked to join and not left.
        self.inside: dict[str, str] = {}
        self.wanted: dict[str, str] = {}
        # When it was told of each removal that it did not ask for, and the status codes, by room.
        self.notices: dict[str, list[tuple[float, list[str]]]] = collections.defaultdict(list)
        self.errors: list[str] = []
        self.letters: dict[str, Letter] = {}
        self.is_asleep = False

    def __repr__(self) -> str:
        return account(self.jid)

    def take(self, stanza: ET.Element) -> None:
        super().take(stanza)
        sender, letter = stanza.get("from", ""), self.letters.get(stanza.get("id"))
        if kind(stanza) == "iq" and stanza.get("type") == "get" and not self.is_asleep:
            self.post("iq", sender, type="result", id=stanza.get("id"))
        elif kind(stanza) == "presence":
            self.take_presence(stanza, sender)
        elif letter and condition(stanza):
            letter.bounce, letter.bounced = condition(stanza), time.monotonic()
        elif letter:
            letter.is_reflected = True

    def take_presence(self, presence: ET.Element, sender: str) -> None:
        room, shown = bare(sender), codes(presence)
        if condition(presence):
            self.errors.append(condition(presence))
        elif "110" not in shown and sender != self.inside.get(room, self.wanted.get(room)) or "303" in shown:
            return
        elif presence.get("type") == "unavailable":
            self.inside.pop(room, None)
            if room in self.wanted:
                self.notices[room].append((time.monotonic(), shown))
        else:
            self.inside[room] = sender

    def ask(self, room: str, password: str | None = None, status: str = "") -> None:
        self.wanted[room] = f"{room}/{self}"
        secret = "" if password is None else f"<password>{password}</password>"
        self.post("presence", self.wanted[room], f"{status}<x xmlns='{MUC}'>{secret}</x>")

    def leave(self, room: str) -> None:
        self.post("presence", self.wanted.pop(room), type="unavailable")

    def write(self, to: str, text: str | None = None, message_type: str = "groupchat") -> Letter:
        text = text or next(IDS)
        self.post("message", to, f"<body>{text}</body>", type=message_type, id=text)
        self.letters[text] = Letter(time.monotonic())
        return self.letters[text]

    def has_read(self, text: str) -> bool:
        return any(body(it) == text and not condition(it) for it in self.received)


class Scene:
    def __init__(self, deployment: ComparisonDeployment, route: str, service: Service) -> None:
        self.deployment, self.route, self.service, self.habits = deployment, route, service, service.habits
        self.room, self.contact = f"room@{service.domain}", f"{CONTACT}@{service.domain}"
        self.users: list[User] = []
        # How many stanzas the service had received before it was replaced.
        self.mark = 0
        # Further harm that the situation has counted.
        self.counted: dict[str, int] = {}

    @property
    def state(self) -> Room:
        return self.service.rooms[self.room]

    async def wait(self, what: str, is_done: Callable[[], object], seconds: float = PATIENCE) -> None:
        deadline = time.monotonic() + seconds
        while not is_done():
            assert time.monotonic() < deadline, f"not within {seconds:.0f} s: {what}"
            await asyncio.sleep(0.1)

    async def promise(self, what: str, is_done: Callable[[], object], seconds: float = PATIENCE) -> None:
        """Waits for an outcome that only Switchyard has to deliver."""
        if self.route != DIRECT:
            await self.wait(what, is_done, seconds)

    def require(self, what: str, found: object, wanted: object) -> None:
        assert self.route == DIRECT or found == wanted, f"{what}: {found} instead of {wanted}"

    def require_time(self, what: str, seconds: float, least: float, most: float) -> None:
        assert least <= seconds <= most + SLACK, f"{what} after {seconds:.1f} s"

    async def log_in(self, *names: str) -> list[User]:
        users = [User() for _ in names]
        self.users += users
        for user, name in zip(users, names):
            await user.log_in(PROSODY.address, name)
        return users

    async def start(self) -> None:
        self.service.start()
        await self.wait("the service connects", lambda: self.service.stream)

    async def join(self, user: User, room: str | None = None, password: str | None = None, status: str = "") -> None:
        user.ask(room or self.room, password, status)
        await self.wait(f"{user} joins", lambda: (room or self.room) in user.inside)

    async def enter(self, *names: str, password: str | None = None) -> list[User]:
        """The users log in and join in this order, so the first creates the room."""
        users = await self.log_in(*names)
        for user in users:
            await self.join(user, password=password)
        self.state.password = password
        return users

    async def leave(self, user: User) -> None:
        user.leave(self.room)
        await self.wait(f"{user} leaves", lambda: self.room not in user.inside)

    def stop(self) -> None:
        self.service.stop()
        self.mark = len(self.service.received)

    async def replace(self, **habits: object) -> None:
        """The next copy of the service differs in these habits."""
        self.stop()
        vars(self.habits).update(habits)
        starts = self.service.starts
        self.service.start()
        await self.wait("the next copy connects", lambda: self.service.starts > starts)

    async def linger(self, seconds: float) -> None:
        """Lets the current copy reach this age, so that what must not happen has had its time."""
        await asyncio.sleep(self.service.started + seconds - time.monotonic())

    def presences(self) -> list[ET.Element]:
        """Those that the service has received since it was replaced."""
        return [it for it in self.service.received[self.mark:] if kind(it) == "presence"]

    def extras(self) -> list[dict[str, str]]:
        """What the service has received since then, apart from people's messages and pings to its domain."""
        return [it.attrib for it in self.service.received[self.mark:] if not body(it) and "@" in it.get("to")]

    def replays(self) -> list[str]:
        return [account(it.get("from")) for it in self.presences() if it.find(f"{{{MUC}}}x") is not None]

    def is_in(self, user: User, room: str | None = None) -> bool:
        state = self.service.rooms.get(room or self.room)
        return bool(state) and user.jid in state.occupants

    async def all_stay(self, *users: User) -> None:
        """They are in the room, have had no notice, and hear each other."""
        await self.promise(f"{users} are in the room", lambda: all(map(self.is_in, users)))
        texts = [next(IDS) for _ in users]
        for user, text in zip(users, texts):
            user.write(self.room, text)
        await self.promise(f"{users} hear each other", lambda: all(it.has_read(text) for it in users for text in texts))
        for user in users:
            self.require(f"the notices and errors of {user}", (user.notices[self.room], user.errors), ([], []))

    async def all_are_told(self, *users: User, least: float = 0, most: float = 0) -> None:
        """Each gets one notice, that many seconds after the service has connected."""
        for user in users if self.route != DIRECT else ():
            await self.wait(f"{user} is told", lambda user=user: user.notices[self.room], most + PATIENCE)
            self.require_time(f"{user} is told", user.notices[self.room][0][0] - self.service.started, least, most)
        await asyncio.sleep(SLACK)
        for user in users:
            self.require(f"the notices of {user}", [it for _, it in user.notices[self.room]], [["110", "333"]])
            self.require(f"{user} is in the room", (self.is_in(user), self.room in user.inside), (False, False))

    def files_with(self, text: str) -> list[pathlib.Path]:
        """The files in the nodes' data directories that contain this."""
        found = []
        for path in (path for node in self.deployment.nodes for path in (self.deployment.directory / node).rglob("*")):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                found += [path.relative_to(self.deployment.directory)] * (text.encode() in path.read_bytes())
        return found

    def saved_copies(self, text: str) -> int:
        """How many nodes would find this in their joins after a crash. They would ignore `joins.new`."""
        return sum(path.name == "joins" for path in self.files_with(text))

    async def harm(self) -> dict[str, int]:
        def lost() -> int:
            return sum(not (letter.is_reflected or letter.bounce or text in self.service.private)
                       for user in self.users for text, letter in user.letters.items())
        with contextlib.suppress(AssertionError):
            await self.wait("every message arrives or bounces", lambda: not lost(), 5 + SLACK)
        places = [(self.is_in(user, room), room in user.inside) for user in self.users for room in user.wanted]
        return self.counted | {
            "users who must rejoin by hand": len(places) - places.count((True, True)),
            "users who wrongly believe that they are in": places.count((False, True)),
            "users who wrongly believe that they are out": places.count((True, False)),
            "lost messages": lost(),
        }
