use self::Event::{Arrive, ArriveElsewhere, Bounce};
use super::{Anomaly, Ledger, Verdict};

enum Event {
    Arrive(usize),
    /// On a second connection.
    ArriveElsewhere(usize),
    Bounce(usize),
}

/// Records each event with its position.
fn replay(sent: usize, events: &[Event]) -> Ledger<(), usize, usize> {
    let mut ledger = Ledger::default();
    for number in 0..sent {
        assert_eq!(ledger.send(()), number);
    }
    for (position, event) in events.iter().enumerate() {
        let recorded = match *event {
            Arrive(number) => ledger.arrive(number, Some(0), position),
            ArriveElsewhere(number) => ledger.arrive(number, Some(1), position),
            Bounce(number) => ledger.bounce(number, position),
        };
        recorded.unwrap();
    }
    ledger
}

#[track_caller]
fn assert_finds(sent: usize, events: &[Event], expected: &[(usize, Anomaly<'_, usize, usize>)]) {
    assert_eq!(
        replay(sent, events).anomalies().collect::<Vec<_>>(),
        expected
    );
}

#[test]
fn one_outcome_each_and_in_order_is_right() {
    assert_finds(3, &[Arrive(0), Arrive(2), Bounce(1)], &[]);
}

#[test]
fn loss_is_found_in_the_middle_and_at_the_end() {
    assert_finds(
        4,
        &[Arrive(0), Arrive(2)],
        &[(1, Anomaly::Lost), (3, Anomaly::Lost)],
    );
}

#[test]
fn duplication_is_found_on_any_connection() {
    for again in [Arrive(0), ArriveElsewhere(0)] {
        assert_finds(1, &[Arrive(0), again], &[(0, Anomaly::Duplicated)]);
    }
}

#[test]
fn reordering_is_found_within_a_connection() {
    let overtaken = [(0, Anomaly::OutOfOrder), (1, Anomaly::OutOfOrder)];
    assert_finds(3, &[Arrive(2), Arrive(0), Arrive(1)], &overtaken);
    assert_finds(3, &[ArriveElsewhere(2), Arrive(0), Arrive(1)], &[]);
}

#[test]
fn each_further_outcome_is_an_anomaly() {
    let expected = [
        (0, Anomaly::BouncedAgain(&[0, 2])),
        (0, Anomaly::ArrivedAfterBounce(&1, &0)),
        (0, Anomaly::BouncedAfterArrival(&1, &2)),
    ];
    assert_finds(1, &[Bounce(0), Arrive(0), Bounce(0)], &expected);
}

#[test]
fn a_second_outcome_does_not_make_up_for_a_missing_one() {
    let ledger = replay(3, &[Arrive(0), Arrive(1), Bounce(1)]);
    assert_eq!((ledger.verified(), ledger.outstanding()), (1, 1));
}

#[test]
fn an_outcome_of_an_unsent_stanza_is_an_error() {
    let mut ledger = replay(1, &[]);
    ledger.arrive(1, None, 0).unwrap_err();
    ledger.bounce(1, 0).unwrap_err();
}

#[test]
fn the_first_exemption_that_applies_is_counted() {
    let mut verdict = Verdict::default();
    for (number, anomaly) in replay(4, &[]).anomalies() {
        verdict.judge(
            anomaly.kind(),
            number,
            &[(number < 1, "A"), (number < 3, "B")],
        );
    }
    assert_eq!(verdict.violations(), &[("lost", vec![3])].into());
    assert_eq!(
        verdict.to_string(),
        "\n  excused 1 of \"lost\" by A\n  excused 2 of \"lost\" by B"
    );
}
