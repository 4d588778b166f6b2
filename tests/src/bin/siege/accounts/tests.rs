use switchyard_tests::NodeFault;

use super::*;

/// Two stanzas of one flow, and a component that gets them.
fn begun() -> (Accounts, Inbox, usize) {
    let accounts = Accounts::new(1);
    let flow = accounts.begin("writer", "reader");
    assert_eq!([0, 1].map(|_| accounts.send(flow, false)), [0, 1]);
    (accounts, Inbox::new("reader".to_owned(), 0), flow)
}

fn faults(happen: impl Fn(&Accounts, &mut Inbox, usize)) -> Vec<String> {
    let (accounts, mut inbox, flow) = begun();
    happen(&accounts, &mut inbox, flow);
    accounts.faults()
}

#[test]
fn one_outcome_each_and_in_order_is_right() {
    let right = faults(|accounts, inbox, flow| {
        accounts.deliver(inbox, flow, 0);
        accounts.bounce(flow, 1, Class::Away);
    });
    assert!(right.is_empty(), "{right:?}");
}

#[test]
fn everything_else_is_a_fault() {
    let wrong = |fault: &str, happen: fn(&Accounts, &mut Inbox, usize)| {
        let faults = faults(happen);
        assert!(
            faults.iter().any(|found| found.contains(fault)),
            "{faults:?}"
        );
    };
    wrong("lost", |accounts, inbox, flow| {
        accounts.deliver(inbox, flow, 0)
    });
    wrong("duplicated", |accounts, inbox, flow| {
        [0, 0]
            .into_iter()
            .for_each(|number| accounts.deliver(inbox, flow, number));
    });
    wrong("out of order", |accounts, inbox, flow| {
        [1, 0]
            .into_iter()
            .for_each(|number| accounts.deliver(inbox, flow, number));
    });
    wrong("bounced twice", |accounts, _, flow| {
        [0, 0]
            .into_iter()
            .for_each(|number| accounts.bounce(flow, number, Class::Away));
    });
    wrong("arrived and bounced", |accounts, inbox, flow| {
        accounts.deliver(inbox, flow, 0);
        accounts.bounce(flow, 0, Class::Away);
    });
    wrong("is denied", |accounts, inbox, flow| {
        let spam = accounts.send(flow, true);
        accounts.deliver(inbox, flow, spam);
    });
    wrong("never sent", |accounts, inbox, flow| {
        accounts.deliver(inbox, flow, 2)
    });
}

#[test]
fn only_a_failure_excuses_a_bounce_between_connectors() {
    let bounce_after = |fault| {
        let accounts = Accounts::new(1);
        let flow = accounts.begin_resumable("writer", "reader");
        accounts.log.record(fault);
        accounts.bounce(flow, accounts.send(flow, false), Class::Away);
        accounts.faults()
    };
    assert!(bounce_after(NodeFault::Terminate(0))[0].contains("nothing failed"));
    assert!(bounce_after(NodeFault::Kill(0)).is_empty());
}

#[test]
fn contract_c5_only_an_uncertain_stanza_may_bounce_again_or_arrive_late() {
    let after = |fault, bounces: &[Class]| {
        faults(|accounts, inbox, flow| {
            inbox.receiver.node = ANY_NODE;
            accounts.log.record(fault);
            bounces.iter().for_each(|it| accounts.bounce(flow, 0, *it));
            accounts.deliver(inbox, flow, 1);
            accounts.deliver(inbox, flow, 0);
        })
    };
    assert!(after(NodeFault::Kill(0), &[Class::Uncertain])[0].contains("out of order"));
    let late = |bounces: &[Class]| after(NodeFault::Pause(0), bounces);
    assert!(late(&[Class::NoQuorum, Class::Uncertain]).is_empty());
    assert!(late(&[Class::Uncertain, Class::NoQuorum]).is_empty());
    assert!(late(&[Class::Uncertain, Class::Uncertain])[0].contains("twice"));
    let cut = NodeFault::Cut(0, 1, switchyard_tests::Cut::Silent);
    assert!(after(cut, &[Class::Uncertain; 2])[0].contains("twice"));
    assert!(late(&[Class::NoQuorum, Class::Away])[0].contains("twice"));
    assert!(late(&[])[0].contains("out of order"));
}

#[test]
fn contract_d1_a_failure_lets_each_end_of_a_link_bounce_a_stanza_once() {
    use Class::{Away, ComponentLost, PeerGone, Unacknowledged};
    let bounced_twice = |fault, bounces: &[Class]| {
        let faults = faults(|accounts, inbox, flow| {
            accounts.log.record(fault);
            bounces.iter().for_each(|it| accounts.bounce(flow, 0, *it));
            accounts.deliver(inbox, flow, 1);
        });
        faults.iter().any(|it| it.contains("twice"))
    };
    let pause = NodeFault::Pause(0);
    assert!(!bounced_twice(pause, &[Unacknowledged, PeerGone]));
    assert!(!bounced_twice(pause, &[PeerGone, ComponentLost]));
    assert!(bounced_twice(pause, &[PeerGone, PeerGone]));
    assert!(bounced_twice(pause, &[Away, PeerGone]));
    assert!(bounced_twice(pause, &[Unacknowledged, ComponentLost]));
    assert!(bounced_twice(pause, &[Unacknowledged, PeerGone, PeerGone]));
    let stop = NodeFault::Terminate(0);
    assert!(bounced_twice(stop, &[Unacknowledged, PeerGone]));
}

#[test]
fn a_bounce_that_nothing_explains_is_a_fault() {
    let bounce = |class| {
        faults(|accounts, inbox, flow| {
            accounts.note_connected("reader", Some(0));
            accounts.deliver(inbox, flow, 0);
            accounts.bounce(flow, 1, class);
            accounts.explain_bounces();
        })
    };
    assert!(bounce(Class::ComponentLost).is_empty());
    assert!(bounce(Class::PeerGone)[0].contains("nothing explains"));
}

#[test]
fn contract_d1_a_broken_connection_excuses_only_what_it_held() {
    let (accounts, mut inbox, flow) = begun();
    inbox.left = Some(accounts.now());
    accounts.note_broken("reader", &inbox);
    assert_eq!(accounts.open(), 2);
    accounts.note_unread(flow, 1);
    assert_eq!(accounts.open(), 1);

    let open_after_crash = |left, delivered| {
        let (accounts, mut inbox, flow) = begun();
        accounts.deliver(&inbox, flow, delivered);
        accounts.log.record(NodeFault::Kill(0));
        inbox.left = left;
        accounts.note_broken("reader", &inbox);
        accounts.open()
    };
    assert_eq!(open_after_crash(Some(0), 0), 0);
    assert_eq!(open_after_crash(Some(0), 1), 1);
    assert_eq!(open_after_crash(None, 0), 1);
}

#[test]
fn a_node_failure_excuses_the_bounce_of_a_delivered_stanza() {
    let troubled = faults(|accounts, inbox, flow| {
        accounts.log.record(NodeFault::Kill(0));
        for number in 0..2 {
            accounts.deliver(inbox, flow, number);
            accounts.bounce(flow, number, Class::Away);
        }
    });
    assert!(troubled.is_empty(), "{troubled:?}");
}

#[test]
fn a_later_fault_does_not_excuse_the_bounce_of_a_delivered_stanza() {
    let faults = faults(|accounts, inbox, flow| {
        accounts.deliver(inbox, flow, 0);
        accounts.bounce(flow, 0, Class::ComponentLost);
        std::thread::sleep(std::time::Duration::from_millis(2));
        accounts.log.record(NodeFault::Kill(0));
        accounts.note_last_reply(inbox);
        accounts.note_broken("reader", inbox);
    });
    assert!(faults[0].contains("arrived and bounced"), "{faults:?}");
}
