"""The flows and faults of a soak run, and what the manual lets each fault do to a message. No I/O."""

import collections
import dataclasses
import enum
import math
from collections.abc import Iterator

from driver.ledger import Exemptions, Ledger, Message, Tally

# How long before a fault a message can have been sent and still be under way, on a loaded machine.
IN_FLIGHT = 5.0
# How long it takes the others to notice that a process on the same machine has exited.
NOTICE = 1.0
# How long nodes can keep routing to a dead node.
LEASE = 15.0


class Place(enum.Enum):
    SERVER = "a user of the XMPP server"
    CONNECTOR = "a component behind a connector"
    IRC = "a user of the IRC server"


@dataclasses.dataclass(frozen=True)
class Member:
    name: str
    place: Place

    def __str__(self) -> str:
        return self.name


@dataclasses.dataclass(frozen=True)
class Flow:
    """Members who all write to each other: in a room of the gateway `name`, or directly."""

    name: str
    members: tuple[Member, ...]
    is_room: bool
    # "uplink" or "s2s"; None inside the cluster.
    route: str | None

    def receivers(self, sender: Member) -> list[Member]:
        is_reflected = self.is_room and sender.place is Place.SERVER
        return [it for it in self.members if it != sender or is_reflected]


@dataclasses.dataclass
class Fault:
    # One of `schedule.KINDS`.
    kind: str
    is_kill: bool
    target: str
    began: float
    downtime: float = 0
    exited: float = math.inf
    recovered: float = math.inf

    @property
    def label(self) -> str:
        names = {"power": "power loss", "cluster": "full restart", "cut": f"cut of {self.downtime:.0f} s"}
        return names.get(self.kind, f"{self.kind} {'kill' if self.is_kill else 'restart'}")

    def concerns(self, flow: Flow) -> bool:
        if self.kind in ("gateway", "power"):
            return flow.name == self.target
        if self.kind in ("server", "cut"):
            return flow.route is not None
        return True


def documented_loss(message: Message, receiver: Member, fault: Fault) -> str | None:
    """The case of docs/guides/high-availability.md or replicas.md that lets `receiver` miss it without an error."""
    flow, sender = message.flow, message.sender
    was_under_way = message.sent <= fault.exited + NOTICE
    # Somebody has it, or it never was a stanza: the loss is on the way from the room to an occupant.
    has_reached_room = flow.is_room and (bool(message.reached) or sender.place is Place.IRC)
    # With an IRC user in the room, a message that only went missing on the way back still has a receiver.
    may_be_broadcast = has_reached_room or (flow.is_room and all(it.place is Place.SERVER for it in flow.members))
    if fault.kind == "node" and fault.is_kill:
        if sender.place is Place.SERVER and was_under_way and not has_reached_room:
            return "a killed node had read it from the server"
        if may_be_broadcast and receiver.place is Place.SERVER and message.sent <= fault.exited + LEASE:
            return "a room's broadcast was at a killed node"
    elif fault.kind in ("gateway", "power"):
        if was_under_way:
            return "the gateway stopped before it had passed it on"
        if has_reached_room and receiver.place is Place.SERVER:
            return "said before the new gateway had joined the receiver"
    elif fault.kind == "server":
        if was_under_way and (receiver.place is Place.SERVER or not has_reached_room):
            return "the server stopped before it had passed it on"
        if has_reached_room and receiver.place is Place.SERVER:
            return "said before the receiver had logged in and joined again"
    elif fault.kind == "cut":
        # What a user writes during the cut waits at the server, so it must arrive or bounce.
        was_broadcast = has_reached_room or (may_be_broadcast and message.sent <= fault.began + NOTICE)
        if was_broadcast and flow.route == "s2s" and receiver.place is Place.SERVER:
            return "a room's broadcast could not wait for the server"
    return None


def explains_bounce(message: Message, fault: Fault) -> bool:
    if fault.kind == "node" and not fault.is_kill:
        # Contract C4: Prosody bounces what it wrote to a closing s2s stream.
        return (message.flow.route, message.sender.place, message.bounce) == (
            "s2s", Place.SERVER, "recipient-unavailable")
    if fault.kind == "cluster":
        # Inside the cluster, stanzas wait in the connectors.
        return message.flow.route is not None
    return True


def explains_reordering(message: Message, fault: Fault) -> bool:
    """Contract D2 orders the stanzas of one connection, which a fault can replace. C4 covers a connector's move."""
    return fault.is_kill or message.flow.route is not None


class History(Ledger):
    """A ledger whose exemptions follow from the faults around each message."""

    def __init__(self) -> None:
        super().__init__()
        self.unjudged: collections.deque[Message] = collections.deque()
        self.faults: list[Fault] = []
        self.tally = Tally()

    def number(self, flow: Flow, sender: Member, now: float) -> str:
        """Records a new message. Returns its text, which is also the stanza's id."""
        message = self.send(f"soak-{len(self.messages)}", sender, flow.receivers(sender), flow, now)
        self.unjudged.append(message)
        return message.text

    def receive(self, text: str, receiver: Member) -> None:
        """Ignores the gateways' own notices, which they repeat after each restart."""
        if text in self.messages:
            super().receive(text, receiver)

    def silent_pairs(self, flow: Flow, since: float) -> list[str]:
        """The senders and receivers between whom nothing has arrived that was sent after `since`."""
        return [f"{sender.name} to {receiver.name}" for sender in flow.members for receiver in flow.receivers(sender)
                if not (newest := self.newest.get((flow, sender, receiver))) or newest.sent < since]

    def stranded(self, flows: list[Flow], since: float) -> list[Flow]:
        """Call this when the time for recovery is over. Records a failure for each flow that it returns."""
        found = [flow for flow in flows if self.silent_pairs(flow, since)]
        for flow in found:
            self.fail("stranded user", f"{flow.name}: nothing from {', '.join(self.silent_pairs(flow, since))}")
        return found

    def judge_until(self, sent_before: float) -> None:
        exemptions = Exemptions(self.may_bounce, self.reason_for_loss, self.may_be_late)
        while self.unjudged and self.unjudged[0].sent < sent_before:
            self.failures += self.judge(self.unjudged.popleft(), exemptions, self.tally)

    def may_bounce(self, message: Message) -> bool:
        return any(explains_bounce(message, fault) for fault in self.faults_around(message))

    def reason_for_loss(self, message: Message, receiver: Member) -> str | None:
        reasons = (documented_loss(message, receiver, fault) for fault in self.faults_around(message))
        return next(filter(None, reasons), None)

    def may_be_late(self, message: Message) -> bool:
        return any(explains_reordering(message, fault) for fault in self.faults_around(message))

    def faults_around(self, message: Message) -> Iterator[Fault]:
        for fault in self.faults:
            if fault.concerns(message.flow) and fault.began - IN_FLIGHT <= message.sent <= fault.recovered:
                yield fault

    def describe(self, message: Message) -> str:
        text = f"{message.text} from {message.sender.name} in {message.flow.name}"
        for number, fault in reversed(list(enumerate(self.faults, 1))):
            if fault.began - IN_FLIGHT <= message.sent:
                return f"{text}, sent {message.sent - fault.began:+.1f} s from fault {number} ({fault.label})"
        return f"{text}, sent before the first fault"
