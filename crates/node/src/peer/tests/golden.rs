//! Checks the wire format of links against `tests/golden`.

use prost::Message;
use switchyard_registry::{Incarnation, NodeId};

use super::fixture::{batch_of, destination};
use crate::golden;
use crate::peer::frame;
use crate::peer::hello::WindowPosition;
use crate::peer::{LocalIncarnation, PeersConfig, hello, proto};

#[test]
fn the_hello_encoding_is_stable() {
    let node = |id| PeersConfig::new("prod".to_owned(), NodeId(id), format!("node{id}"));
    let incarnation = |incarnation| LocalIncarnation {
        cluster_id: switchyard_registry::ClusterId(0xab).to_string(),
        incarnation: Incarnation(incarnation),
    };
    let position = WindowPosition {
        session: 5,
        rejects_seen: 6,
        sent_through: 7,
    };
    let built = hello::build(
        &node(1),
        &incarnation(10),
        3,
        4,
        position,
        (NodeId(2), Incarnation(20)),
    );
    let golden = golden::read("link_hello.bin", &built.encode_to_vec());
    let before = proto::Hello::decode(&*golden).unwrap();
    hello::check(&before, &node(2), Some(&incarnation(20))).unwrap();
    // It may offer later versions as well.
    let version = before.version;
    assert_eq!(proto::Hello { version, ..built }.encode_to_vec(), golden);
}

#[test]
fn the_frame_encoding_is_stable() {
    let batches = [0, 1, 0].map(|to| batch_of(destination(to), 1, 20, 2));
    let written = frame::encode(8, 9, batches.iter()).encode_to_vec();
    let golden = golden::read("link_batch.bin", &written);
    assert_eq!(written, golden);
    let read = proto::Batch::decode(&*golden).unwrap().destinations;
    let read: Vec<_> = read.iter().filter_map(frame::decode_destination).collect();
    assert_eq!(read, [destination(0), destination(1)]);
}
