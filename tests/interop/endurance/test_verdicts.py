"""Each kind of failure is found, and the documented cases are not failures. In tests/interop:

    python3 -m unittest endurance.test_verdicts
"""

import collections
import unittest
from itertools import pairwise

from .growth import MIB, NODE_MEMORY, Growth
from .history import Fault, Flow, History, Member, Place
from .schedule import KINDS, SPARED, Plan, Schedule

ANNA, BEN = Member("anna", Place.SERVER), Member("ben", Place.SERVER)
BOT, OTHER_BOT = Member("bot", Place.CONNECTOR), Member("other", Place.CONNECTOR)
WITNESS = Member("witness", Place.IRC)
ROOM = Flow("irc", (ANNA, BEN, WITNESS), True, "uplink")
MUC = Flow("rooms", (ANNA, BEN), True, "uplink")
CHAT = Flow("bot", (ANNA, BOT), False, "s2s")
INSIDE = Flow("cluster", (BOT, OTHER_BOT), False, None)
BEFORE, UNDER_WAY, RECOVERING, AFTER = 90, 99, 110, 131


def fault(kind: str, is_kill: bool = True, target: str = "irc") -> Fault:
    return Fault(kind, is_kill, target, began=100, exited=101, recovered=130)


def cut(downtime: float) -> Fault:
    return Fault("cut", False, "Prosody", 100, downtime, recovered=200)


def plans(seed: int, count: int, kinds: tuple[str, ...] = KINDS, is_late: bool = False) -> list[Plan]:
    schedule = Schedule(seed, kinds, ["node1", "node2", SPARED], ["irc.example", "rooms.example"])
    return [schedule.next(is_late) for _ in range(count)]


def failures(event: Fault, flow: Flow, sender: Member, sent: float, *heard: Member, bounce: str = "") -> list[str]:
    ledger = History()
    ledger.faults.append(event)
    text = ledger.number(flow, sender, sent)
    for member in heard:
        ledger.receive(text, member)
    if bounce:
        ledger.bounce(text, sender, bounce)
    ledger.judge_until(sent + 1)
    return [it.kind for it in ledger.failures]


def growth(*lives: list[int]) -> list[str]:
    samples = Growth()
    for life, values in enumerate(lives):
        for value in values:
            samples.add(NODE_MEMORY, "node1", value * MIB, life)
    return samples.failures()


class Messages(unittest.TestCase):
    def test_documented_losses(self) -> None:
        for case in [
            (fault("node"), CHAT, ANNA, UNDER_WAY),
            (fault("node"), ROOM, ANNA, RECOVERING, WITNESS),
            (fault("gateway"), ROOM, ANNA, UNDER_WAY),
            (fault("gateway", False), ROOM, WITNESS, RECOVERING),
            (fault("server"), CHAT, BOT, UNDER_WAY),
            (fault("server"), ROOM, ANNA, RECOVERING, ANNA, WITNESS),
            (fault("power"), ROOM, ANNA, UNDER_WAY),
            (fault("power"), ROOM, WITNESS, RECOVERING),
        ]:
            with self.subTest(case):
                self.assertEqual(failures(*case), [])

    def test_silent_losses(self) -> None:
        for case in [
            (fault("node"), CHAT, ANNA, BEFORE),
            (fault("node"), CHAT, ANNA, RECOVERING),
            (fault("node"), CHAT, BOT, UNDER_WAY),
            (fault("node"), INSIDE, BOT, UNDER_WAY),
            (fault("node"), ROOM, ANNA, RECOVERING),
            (fault("node", False), CHAT, ANNA, UNDER_WAY),
            (fault("gateway"), ROOM, ANNA, RECOVERING),
            (fault("gateway"), ROOM, WITNESS, AFTER),
            (fault("gateway", target="other"), ROOM, ANNA, UNDER_WAY),
            (fault("server"), CHAT, BOT, RECOVERING),
            (fault("server"), INSIDE, BOT, UNDER_WAY),
            (fault("server"), ROOM, ANNA, UNDER_WAY, ANNA, BEN),
            (fault("power"), ROOM, ANNA, RECOVERING),
            (fault("power"), ROOM, ANNA, RECOVERING, ANNA, BEN),
            (fault("power"), CHAT, ANNA, UNDER_WAY),
            (fault("cluster", False), CHAT, ANNA, UNDER_WAY),
            (fault("cluster", False), ROOM, WITNESS, RECOVERING),
            (fault("cluster", False), INSIDE, BOT, RECOVERING),
            (cut(50), CHAT, ANNA, RECOVERING),
            (cut(50), CHAT, BOT, RECOVERING),
            (cut(50), ROOM, ANNA, UNDER_WAY),
            (cut(50), MUC, ANNA, UNDER_WAY),
            (cut(85), MUC, ANNA, RECOVERING),
            (cut(85), ROOM, WITNESS, 201),
            (cut(85), ROOM, WITNESS, RECOVERING),
            (cut(85), MUC, ANNA, UNDER_WAY),
            (cut(85), CHAT, ANNA, RECOVERING),
            (cut(85), CHAT, BOT, RECOVERING),
            (cut(85), INSIDE, BOT, RECOVERING),
        ]:
            with self.subTest(case):
                self.assertEqual(failures(*case), ["silent loss"])

    def test_duplicate(self) -> None:
        self.assertEqual(failures(fault("node"), CHAT, ANNA, UNDER_WAY, BOT, BOT), ["duplicate"])

    def test_reordering(self) -> None:
        for event, flow, receiver, sent, expected in [
            (fault("node"), CHAT, ANNA, BEFORE, ["reordering"]),
            (fault("node"), CHAT, ANNA, UNDER_WAY, []),
            (fault("node", False), INSIDE, OTHER_BOT, UNDER_WAY, ["reordering"]),
            (fault("gateway"), CHAT, ANNA, UNDER_WAY, ["reordering"]),
        ]:
            ledger = History()
            ledger.faults.append(event)
            for text in reversed([ledger.number(flow, BOT, sent) for _ in range(2)]):
                ledger.receive(text, receiver)
            ledger.judge_until(sent + 1)
            with self.subTest((event, flow, sent)):
                self.assertEqual([failure.kind for failure in ledger.failures], expected)

    def test_bounces(self) -> None:
        timeout, unexplained = "remote-server-timeout", ["unexplained bounce"]
        self.assertEqual(failures(fault("node"), CHAT, ANNA, RECOVERING, bounce=timeout), [])
        self.assertEqual(failures(fault("node"), CHAT, ANNA, AFTER, bounce=timeout), unexplained)
        self.assertEqual(failures(fault("node", False), CHAT, ANNA, UNDER_WAY, bounce=timeout), unexplained)
        self.assertEqual(failures(fault("node", False), CHAT, ANNA, UNDER_WAY, bounce="recipient-unavailable"), [])
        self.assertEqual(failures(fault("cluster", False), CHAT, ANNA, RECOVERING, bounce=timeout), [])
        self.assertEqual(failures(fault("cluster", False), INSIDE, BOT, RECOVERING, bounce=timeout), unexplained)
        self.assertEqual(failures(cut(50), CHAT, BOT, RECOVERING, bounce=timeout), [])
        self.assertEqual(failures(cut(50), INSIDE, BOT, RECOVERING, bounce=timeout), unexplained)

    def test_a_user_who_can_write_but_not_read_is_stranded(self) -> None:
        ledger = History()
        ledger.receive(ledger.number(CHAT, BOT, 1), ANNA)
        ledger.receive(ledger.number(CHAT, ANNA, 3), BOT)
        self.assertEqual(ledger.stranded([CHAT], since=0), [])
        self.assertEqual(ledger.stranded([CHAT], since=2), [CHAT])
        self.assertEqual([it.kind for it in ledger.failures], ["stranded user"])


class Faults(unittest.TestCase):
    def test_a_deck_has_every_kind_and_a_takeover_follows_each_full_restart(self) -> None:
        for seed in range(20):
            deck = plans(seed, 17)
            self.assertEqual(collections.Counter(it.kind for it in deck),
                             {"node": 4, "gateway": 4, "server": 2, "power": 2, "cluster": 3, "cut": 2})
            self.assertEqual({it.downtime for it in deck if it.kind == "cut"}, {50, 85})
            self.assertEqual({it.target for it in deck if it.kind == "power"}, {"irc.example", "rooms.example"})
            self.assertEqual({after.kind for it, after in pairwise(deck) if it.kind == "cluster"}, {"gateway"})

    def test_one_node_is_spared_late_in_the_run(self) -> None:
        self.assertEqual({it.target for it in plans(1, 200, is_late=True) if it.kind in ("node", "cluster")},
                         {"node1", "node2"})

    def test_chosen_kinds(self) -> None:
        self.assertEqual({it.kind for it in plans(1, 20, ("power", "cut"))}, {"power", "cut"})
        self.assertEqual([it.kind for it in plans(1, 8, ("cluster",), is_late=True)], ["cluster", "gateway"] * 4)


class Resources(unittest.TestCase):
    def test_warm_up_and_peaks_are_not_growth(self) -> None:
        self.assertEqual(growth([1, 10, 10, 11, 10, 40, 11], [1, 10, 10, 10, 10, 10, 40]), [])

    def test_a_leak_that_each_restart_frees(self) -> None:
        self.assertEqual(len(growth(*[list(range(10, 30, 2))] * 3)), 3)

    def test_growth_that_survives_restarts(self) -> None:
        [failure] = growth(*([value] * 3 for value in range(10, 30, 2)))
        self.assertIn("over the run", failure)
