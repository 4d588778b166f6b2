"""The checker finds loss, duplicates, reordering and bounces. Run `python3 -m unittest` in tests/interop."""

import itertools
import unittest

from .ledger import MAY_BOUNCE, STRICT, Exemptions, Ledger, Tally

MAY_BE_LOST = Exemptions(loss=lambda message, receiver: "a fault")
MAY_BE_LATE = Exemptions(reordering=lambda message: True)
LENIENT = Exemptions(MAY_BOUNCE.bounce, MAY_BE_LOST.loss, MAY_BE_LATE.reordering)


def after(**arrivals: str) -> Ledger:
    """Anna has sent the messages 1, 2 and 3 to each of these receivers, who got the given digits."""
    ledger = Ledger()
    for text in "123":
        ledger.send(text, "anna", arrivals)
    for receiver, texts in arrivals.items():
        for text in texts:
            ledger.receive(text, receiver)
    return ledger


def check(ledger: Ledger, exemptions: Exemptions = STRICT) -> Tally:
    return ledger.check(ledger.messages.values(), exemptions)


class Deliveries(unittest.TestCase):
    def assert_fails(self, ledger: Ledger, failure: str, exemptions: Exemptions = STRICT) -> None:
        with self.assertRaisesRegex(AssertionError, rf"^1 failures \(.*\): {failure}"):
            check(ledger, exemptions)

    def test_only_the_sent_sequence_passes(self) -> None:
        self.assertEqual(check(after(ben="123", cleo="123")).outcomes, {"delivered": 3})
        sequences = {"".join(texts) for length in range(6) for texts in itertools.product("123", repeat=length)}
        for sequence in sequences - {"123"}:
            with self.assertRaises(AssertionError, msg=sequence):
                check(after(ben="123", cleo=sequence))

    def test_loss(self) -> None:
        for exemptions in (STRICT, MAY_BOUNCE, MAY_BE_LATE):
            self.assert_fails(after(ben="123", cleo="13"), "silent loss: cleo never received 2 from anna", exemptions)

    def test_a_message_is_missing_until_its_own_receiver_has_it(self) -> None:
        ledger = after(ben="12")
        ledger.receive("3", "cleo")
        self.assert_fails(ledger, "silent loss: ben never received 3")
        ledger.receive("3", "ben")
        self.assertEqual(check(ledger).outcomes, {"delivered": 3})

    def test_a_loss_is_excused_per_receiver_and_counted(self) -> None:
        only_ben = Exemptions(loss=lambda message, receiver: "offline" if receiver == "ben" else None)
        self.assertEqual(check(after(ben="3", cleo="123"), only_ben).excused_losses, {"offline": 2})
        self.assert_fails(after(ben="3", cleo="23"), "silent loss: cleo never received 1", only_ben)

    def test_nothing_excuses_a_duplicate(self) -> None:
        ledger = after(ben="1231")
        ledger.bounce("1", "anna", "remote-server-timeout")
        self.assert_fails(ledger, "duplicate: ben again received 1 from anna", LENIENT)

    def test_a_duplicate_of_an_earlier_or_unknown_message(self) -> None:
        for texts in ("1233", "123xx"):
            with self.assertRaisesRegex(AssertionError, "duplicate"):
                after(ben=texts).check([])

    def test_reordering(self) -> None:
        for exemptions in (STRICT, MAY_BOUNCE, MAY_BE_LOST):
            self.assert_fails(after(ben="132"), "reordering: ben received 3 before 2 from anna", exemptions)
        self.assert_fails(after(ben="132", cleo=""), "reordering", MAY_BE_LOST)
        self.assertEqual(check(after(ben="312"), MAY_BE_LATE).outcomes, {"delivered": 1, "delivered out of order": 2})

    def test_senders_and_flows_have_no_common_order(self) -> None:
        ledger = Ledger()
        for text, sender, flow in [("1", "anna", "tea"), ("2", "anna", "coffee"), ("3", "cleo", "tea")]:
            ledger.send(text, sender, ["ben"], flow)
        for text in "321":
            ledger.receive(text, "ben")
        self.assertEqual(check(ledger).outcomes, {"delivered": 3})

    def test_a_bounce_needs_an_exemption_whether_or_not_the_message_arrives(self) -> None:
        for texts in ("13", "123", "132"):
            ledger = after(ben=texts)
            ledger.bounce("2", "anna", "remote-server-timeout")
            self.assert_fails(ledger, "unexplained bounce: remote-server-timeout for 2")
            self.assertEqual(check(ledger, MAY_BOUNCE).bounces, {"remote-server-timeout": 1})

    def test_an_error_for_somebody_else_excuses_no_loss(self) -> None:
        ledger = after(ben="13")
        ledger.bounce("2", "cleo", "remote-server-timeout")
        self.assert_fails(ledger, "silent loss", MAY_BOUNCE)

    def test_a_text_cannot_be_used_twice(self) -> None:
        with self.assertRaises(ValueError):
            after(ben="").send("1", "cleo", ["ben"])
