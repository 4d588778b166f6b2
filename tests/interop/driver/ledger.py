"""The delivery checker: each message reaches each of its receivers once and in order, or bounces. No I/O.

Senders and receivers can be any hashable objects. Failures name them by `str`."""

import collections
import dataclasses
from collections.abc import Callable, Hashable, Iterable

FAILURES_SHOWN = 6


@dataclasses.dataclass(eq=False)
class Message:
    number: int
    text: str
    sender: Hashable
    # Those who must receive it. Others may.
    receivers: tuple[Hashable, ...]
    # Order holds among a sender's messages in one flow.
    flow: Hashable
    sent: float
    reached: set[Hashable] = dataclasses.field(default_factory=set)
    # For each receiver who got it out of order, the text of a newer message that came first.
    overtaken: dict[Hashable, str] = dataclasses.field(default_factory=dict)
    # The error condition that its sender got.
    bounce: str | None = None

    @property
    def missing(self) -> list[Hashable]:
        return [receiver for receiver in self.receivers if receiver not in self.reached]


@dataclasses.dataclass(frozen=True)
class Exemptions:
    """What a scenario's faults excuse. By default that is nothing, and it is never a duplicate."""

    bounce: Callable[[Message], bool] = lambda message: False
    # Returns the reason why this receiver may miss the message although it has not bounced.
    loss: Callable[[Message, Hashable], str | None] = lambda message, receiver: None
    reordering: Callable[[Message], bool] = lambda message: False


STRICT = Exemptions()
MAY_BOUNCE = Exemptions(bounce=lambda message: True)


@dataclasses.dataclass(frozen=True)
class Failure:
    kind: str
    detail: str


class Tally:
    """Counts the judged messages, including those that an exemption has excused."""

    def __init__(self) -> None:
        self.outcomes: collections.Counter[str] = collections.Counter()
        self.bounces: collections.Counter[str] = collections.Counter()
        self.excused_losses: collections.Counter[str] = collections.Counter()

    def __str__(self) -> str:
        return ", ".join(f"{count} {outcome}" for outcome, count in self.outcomes.most_common()) or "no messages"


class Ledger:
    def __init__(self) -> None:
        self.messages: dict[str, Message] = {}
        # The texts that each receiver has got, including those that are not in `messages`.
        self.heard: collections.defaultdict[Hashable, set[str]] = collections.defaultdict(set)
        # The newest message that has arrived, by flow, sender and receiver.
        self.newest: dict[tuple[Hashable, Hashable, Hashable], Message] = {}
        # The failures that no later arrival can undo, such as duplicates.
        self.failures: list[Failure] = []

    def fail(self, kind: str, detail: str) -> None:
        self.failures.append(Failure(kind, detail))

    def send(self, text: str, sender: Hashable, receivers: Iterable[Hashable], flow: Hashable = None,
             now: float = 0) -> Message:
        if text in self.messages:
            raise ValueError(f"{text!r} is not unique")
        self.messages[text] = Message(len(self.messages), text, sender, tuple(receivers), flow, now)
        return self.messages[text]

    def receive(self, text: str, receiver: Hashable) -> None:
        """Each receiver must report its messages in the order of their arrival."""
        message = self.messages.get(text)
        if text in self.heard[receiver]:
            self.fail("duplicate", f"{receiver} again received {self.describe(message) if message else repr(text)}")
            return
        self.heard[receiver].add(text)
        if message:
            message.reached.add(receiver)
            path = (message.flow, message.sender, receiver)
            if self.newest.get(path, message).number > message.number:
                message.overtaken[receiver] = self.newest[path].text
            else:
                self.newest[path] = message

    def bounce(self, text: str, receiver: Hashable, condition: str) -> None:
        """An error counts only if the message's sender has got it."""
        if (message := self.messages.get(text)) and message.sender == receiver:
            message.bounce = condition

    def check(self, messages: Iterable[Message], exemptions: Exemptions = STRICT) -> Tally:
        """Asserts that these messages have acceptable outcomes, and that nothing at all has arrived twice.

        It changes nothing, so a caller can repeat it while messages are under way."""
        tally, failures = Tally(), list(self.failures)
        for message in messages:
            failures += self.judge(message, exemptions, tally)
        shown = "; ".join(f"{failure.kind}: {failure.detail}" for failure in failures[:FAILURES_SHOWN])
        assert not failures, f"{len(failures)} failures ({tally}): {shown}"
        return tally

    def judge(self, message: Message, exemptions: Exemptions, tally: Tally) -> list[Failure]:
        """Counts the message's outcome, and returns what is wrong with it."""
        if message.bounce:
            # Contract C5: it may also have arrived, even out of order.
            tally.outcomes["bounced"] += 1
            tally.bounces[message.bounce] += 1
            if exemptions.bounce(message):
                return []
            return [Failure("unexplained bounce", f"{message.bounce} for {self.describe(message)}")]
        failures = [Failure("reordering", f"{receiver} received {newer} before {self.describe(message)}")
                    for receiver, newer in message.overtaken.items() if not exemptions.reordering(message)]
        reasons = {receiver: exemptions.loss(message, receiver) for receiver in message.missing}
        if names := [str(receiver) for receiver, reason in reasons.items() if reason is None]:
            tally.outcomes["lost silently"] += 1
            failures.append(Failure("silent loss", f"{', '.join(names)} never received {self.describe(message)}"))
        elif reasons:
            tally.outcomes["lost in a fault"] += 1
            tally.excused_losses[str(reasons[message.missing[0]])] += 1
        else:
            tally.outcomes["delivered out of order" if message.overtaken else "delivered"] += 1
        return failures

    def describe(self, message: Message) -> str:
        return f"{message.text} from {message.sender}"
