//! Check 2: users who are wrong about their room.

use super::*;

#[test]
fn a_leave_may_be_lost_only_without_a_working_uplink() {
    let with = |uplink, is_dead: bool| {
        let user = Session { user: 5, login: 0 };
        let mut added = vec![
            (40, Event::Believes(user, Belief::Left(uplink))),
            (45, Event::UplinkClosed(UPLINK)),
        ];
        added.extend(is_dead.then_some((39, Event::Fault(Host::Node(0), Fault::PoweredOff))));
        report(|_, _| false, &added)
    };
    for report in [with(None, false), with(Some(UPLINK), true)] {
        assert!(report.contains("the leave was lost in a gap"), "{report}");
    }
    assert_finds(&with(Some(UPLINK), false), "in the room without knowing");
}
