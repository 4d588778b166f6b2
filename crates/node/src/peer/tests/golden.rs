//! What links say, against `tests/golden`.

use prost::Message;
use switchyard_registry::{Incarnation, NodeId};

use super::fixture::{destination, parcel_of};
use crate::golden;
use crate::peer::frame;
use crate::peer::hello::Position;
use crate::peer::{Life, PeersConfig, hello, proto};

#[test]
fn a_hello_is_said_and_heard_as_before() {
    let node = |id| PeersConfig::new("prod".to_owned(), NodeId(id), format!("node{id}"));
    let life = |incarnation| Life {
        cluster_id: switchyard_registry::ClusterId(0xab).to_string(),
        incarnation: Incarnation(incarnation),
    };
    let position = Position {
        session: 5,
        rejects_seen: 6,
        sent_through: 7,
    };
    let said = hello::say(
        &node(1),
        &life(10),
        3,
        4,
        position,
        (NodeId(2), Incarnation(20)),
    );
    let golden = golden::read("link_hello.bin", &said.encode_to_vec());
    let before = proto::Hello::decode(&*golden).unwrap();
    hello::check(&before, &node(2), Some(&life(20))).unwrap();
    // It may offer later versions as well.
    let version = before.version;
    assert_eq!(proto::Hello { version, ..said }.encode_to_vec(), golden);
}

#[test]
fn a_batch_is_written_and_read_as_before() {
    let parcels = [0, 1, 0].map(|to| parcel_of(destination(to), 1, 20, 2));
    let written = frame::encode(8, 9, parcels.iter()).encode_to_vec();
    let golden = golden::read("link_batch.bin", &written);
    assert_eq!(written, golden);
    let read = proto::Batch::decode(&*golden).unwrap().destinations;
    let read: Vec<_> = read.iter().filter_map(frame::decode_destination).collect();
    assert_eq!(read, [destination(0), destination(1)]);
}
