"""The order of the faults. No I/O."""

import dataclasses
import random
from collections.abc import Collection, Sequence

KINDS = ("node", "gateway", "server", "power", "cluster", "cut")
# A node can be down for longer than its lease. The server, or all nodes together, are back well within `hold`.
DOWNTIMES = {"node": (0, 3, 15), "server": (0, 3), "cluster": (0, 3)}
# Seconds. The second lasts well beyond the time to notice the silence plus the uplink's `hold`.
CUTS = (50, 85)
# The gateways' connectors try it last, so the faults of the other two keep moving them.
SPARED = "node3"


@dataclasses.dataclass(frozen=True)
class Plan:
    kind: str
    is_kill: bool
    target: str
    downtime: float = 0


class Schedule:
    """Deals faults from shuffled decks, each of which has every kind."""

    def __init__(self, seed: int, kinds: Collection[str], nodes: Sequence[str], gateways: Sequence[str]) -> None:
        self.random, self.kinds, self.nodes, self.gateways = random.Random(seed), kinds, nodes, gateways
        self.deck: list[Plan] = []

    def next(self, is_late: bool) -> Plan:
        """Late in a run of all kinds, one node is spared so that a leak has time to show. That rules out `cluster`."""
        spares = is_late and set(self.kinds) == set(KINDS)
        while True:
            self.deck = self.deck or self.shuffled()
            plan = self.deck.pop(0)
            if spares and plan.target == SPARED:
                return dataclasses.replace(plan, target=self.random.choice([it for it in self.nodes if it != SPARED]))
            if not (spares and plan.kind == "cluster"):
                return plan

    def shuffled(self) -> list[Plan]:
        def plan(kind: str, is_kill: bool, targets: Sequence[str]) -> Plan:
            return Plan(kind, is_kill, self.random.choice(targets), self.random.choice(DOWNTIMES.get(kind, (0,))))

        irc = [it for it in self.gateways if it.startswith("irc.")]
        others = [it for it in self.gateways if it not in irc]
        takeovers = [plan("gateway", is_kill, self.gateways) for is_kill in (False, True, False, True)]
        self.random.shuffle(takeovers)
        # A takeover directly follows each full restart, before any user has had a reason to join again.
        restarts = [[plan("cluster", False, ["all nodes"]), takeovers.pop()]
                    for _ in range(3) if "cluster" in self.kinds]
        single = [
            *takeovers,
            *(plan("node", is_kill, self.nodes) for is_kill in (False, True, False, True)),
            *(plan("server", is_kill, ["Prosody"]) for is_kill in (False, True)),
            *(plan("power", True, targets) for targets in (irc, others)),
            *(Plan("cut", False, "Prosody", seconds) for seconds in CUTS),
        ]
        groups = restarts + [[it] for it in single if it.kind in self.kinds]
        self.random.shuffle(groups)
        return [it for group in groups for it in group]
