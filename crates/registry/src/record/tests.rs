use std::time::Duration;

use strum::VariantArray;

use super::*;
use crate::{
    Claim, DomainKey, Incarnation, Name, NodeId, Placement, Rank, Registration, RegistrationId,
};

const UPLINK: UplinkKey<'static> = UplinkKey {
    server: "[::1]:5347",
    domain: "a.test",
};

/// The row as the table lists it.
fn listed(row: &RecordRow) -> Registration {
    let new = row.registration(RegistrationId(1), Claim::Exclusive);
    Registration {
        name: new.name,
        node: NodeId(1),
        incarnation: Incarnation(1),
        id: new.id,
        hidden: new.hidden,
        internal: new.internal,
        hold_ms: new.hold_ms,
        exclusive: true,
        placement: Placement::default(),
        rank: Rank::default(),
    }
}

/// The name, the flags that are set, and `hold_ms`.
fn stored(row: &RecordRow) -> String {
    let row = listed(row);
    let hidden = if row.hidden { " hidden" } else { "" };
    let internal = if row.internal { " internal" } else { "" };
    format!("{}{hidden}{internal} {}", row.name, row.hold_ms)
}

fn uplink_records(epoch: Option<Epoch>) -> [UplinkRecord; 10] {
    [
        UplinkRecord::Turn,
        UplinkRecord::Open(epoch),
        UplinkRecord::Reconnecting,
        UplinkRecord::Offer(epoch),
        UplinkRecord::Elected,
        UplinkRecord::Ready,
        UplinkRecord::Privileged,
        UplinkRecord::Lossy,
        UplinkRecord::Silent,
        UplinkRecord::Unreachable,
    ]
}

#[test]
fn rows_keep_their_stored_form() {
    let row = |record| RecordRow::uplink(&UPLINK.name(), record);
    assert_eq!(
        uplink_records(Epoch::new(7)).map(|record| stored(&row(record))),
        [
            "uplink/[::1]:5347/a.test hidden internal 0",
            "uplink/[::1]:5347/a.test internal 7",
            "offer/uplink/[::1]:5347/a.test hidden internal 0",
            "offer/uplink/[::1]:5347/a.test internal 7",
            "successor/uplink/[::1]:5347/a.test hidden internal 0",
            "successor/uplink/[::1]:5347/a.test internal 0",
            "privileged/uplink/[::1]:5347/a.test hidden internal 0",
            "lossy/uplink/[::1]:5347/a.test hidden internal 0",
            "silent/uplink/[::1]:5347/a.test hidden internal 0",
            "unreachable/uplink/[::1]:5347/a.test hidden internal 0",
        ]
    );
    let mut lossy = row(UplinkRecord::Lossy);
    lossy.set_loss_age(1500);
    let others = [
        lossy,
        row(UplinkRecord::Open(None)),
        RecordRow::lease(RecordKey::Lease("a.test").name(), 15_000),
        RecordRow::stopping(),
    ];
    assert_eq!(
        others.each_ref().map(stored),
        [
            "lossy/uplink/[::1]:5347/a.test hidden internal 1500",
            "uplink/[::1]:5347/a.test internal 0",
            "lease/a.test hidden 15000",
            "stopping/node hidden internal 0",
        ]
    );
}

#[test]
fn other_keys_keep_their_stored_form() {
    let (node, name) = ("n1", "a.test");
    for (key, text) in [
        (RecordKey::Probes, "probes/uplink"),
        (RecordKey::Server(name), "server/a.test"),
        (RecordKey::Released(name), "released/a.test"),
        (RecordKey::Declared { node, name }, "declared/n1/a.test"),
        (RecordKey::Seal(node), "seal/n1"),
    ] {
        assert_eq!(key.encode(), text);
    }
    assert_eq!(RecordKey::all_servers(), "server/");
    assert_eq!(RecordKey::all_declared_by(node), "declared/n1/");
    assert_eq!(RecordKey::Server(&"a".repeat(1017)).mark(), None);
}

/// A name whose labels can be mistaken for kinds.
fn random_name(random: &mut fastrand::Rng) -> String {
    let words = ["uplink", "lease", "node", "silent", "server", "bücher", "a"];
    let labels = (0..random.usize(1..4)).map(|_| words[random.usize(..words.len())]);
    Vec::from_iter(labels).join(".")
}

#[test]
fn every_record_decodes_to_what_was_encoded() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (node, domain) = (&random_name(&mut random), &random_name(&mut random));
        let server = &format!("{node}:{}", random.u16(..));
        let uplink = UplinkKey { server, domain };
        let mut keys = vec![
            RecordKey::Lease(domain),
            RecordKey::Stopping,
            RecordKey::Probes,
            RecordKey::Server(domain),
            RecordKey::Released(domain),
            RecordKey::Declared { node, name: domain },
        ];
        for &topic in UplinkTopic::VARIANTS {
            keys.push(RecordKey::Uplink(topic, uplink));
        }
        for key in keys {
            let name = key.name();
            assert!(!name.domain.is_domain(), "{name}");
            assert_eq!(RecordKey::decode(&name.domain), Some(key));
            for &topic in UplinkTopic::VARIANTS {
                let has_topic = key == RecordKey::Uplink(topic, uplink);
                assert_eq!(topic.uplink_in(&name), has_topic.then_some(uplink));
                assert_eq!(topic.name_for(&uplink.name()) == name, has_topic, "{name}");
            }
        }

        let epoch = Epoch::new(random.u32(..)).filter(|_| random.bool());
        for record in uplink_records(epoch) {
            let mut row = RecordRow::uplink(&uplink.name(), record);
            let age = (record == UplinkRecord::Lossy).then(|| {
                let age_ms = random.u32(..);
                row.set_loss_age(age_ms);
                Duration::from_millis(age_ms.into())
            });
            let row = listed(&row);
            let is_open = record == UplinkRecord::Open(epoch);
            let epoch = epoch.filter(|_| is_open || record == UplinkRecord::Offer(epoch));
            assert_eq!(UplinkRecord::decode(&row), Some(record), "seed {seed}");
            assert_eq!(UplinkRecord::is_open(&row), is_open, "seed {seed}");
            assert_eq!(UplinkRecord::epoch_of(&row), epoch, "seed {seed}");
            assert_eq!(UplinkRecord::loss_age(&row), age, "seed {seed}");
        }
    }
}

#[test]
fn an_unknown_kind_is_neither_a_domain_nor_a_known_record() {
    for (key, is_domain) in [
        ("uplink", true),
        ("lease.test", true),
        ("future/a.test", false),
        ("future/uplink/host:5347/a.test", false),
        ("offer/future/host:5347/a.test", false),
        ("stopping/cluster", false),
        ("/", false),
    ] {
        for hidden in [false, true] {
            let row = Registration {
                name: Name::of_domain(DomainKey::prepared(key)),
                hidden,
                ..listed(&RecordRow::stopping())
            };
            assert_eq!(row.name.domain.is_domain(), is_domain, "{key}");
            assert_eq!(RecordKey::decode(&row.name.domain), None, "{key}");
            assert!(!UplinkRecord::is_open(&row), "{key}");
            assert_eq!(is_routable(&row), is_domain || !hidden, "{key}");
        }
    }
}
