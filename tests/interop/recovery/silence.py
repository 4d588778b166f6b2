"""When users had no reply, and what the nodes said meanwhile. No I/O."""

import dataclasses

# After so long without a reply, no node may call the domain `ok`.
LIMIT = 20.0
# A node can know of a recovery slightly before a reply has reached a user.
RECOVERY = 2.0


@dataclasses.dataclass(frozen=True)
class Sample:
    node: str
    began: float
    ended: float
    # The domain's state in `status`, or None if that printed none.
    state: str | None
    # Whether /readyz/DOMAIN returned 200.
    is_ready: bool


@dataclasses.dataclass
class Silence:
    """The times of the first and the last of a series of requests, between which there was no reply."""

    first: float
    last: float

    @property
    def seconds(self) -> float:
        return self.last - self.first

    def covers(self, sample: Sample) -> bool:
        return self.first + LIMIT <= sample.began and sample.ended <= self.last - RECOVERY


class Traffic:
    """One kind of request from users. An error from a node or the server is not a reply."""

    def __init__(self) -> None:
        self.silences: list[Silence] = []
        self.current: Silence | None = None
        self.replies = 0

    def request(self, now: float) -> None:
        if self.current is None:
            self.current = Silence(now, now)
            self.silences.append(self.current)
        self.current.last = now

    def reply(self) -> None:
        self.current = None
        self.replies += 1

    def is_overdue(self, now: float) -> bool:
        return self.current is not None and now >= self.current.first + LIMIT

    def longest_silence(self, since: float) -> float:
        return max((it.last - max(it.first, since) for it in self.silences if it.last >= since), default=0)

    def during_silence(self, samples: list[Sample]) -> dict[Sample, float]:
        """The samples that must not be `ok`, each with the seconds for which users had waited."""
        return {sample: sample.began - it.first for it in self.silences for sample in samples if it.covers(sample)}
