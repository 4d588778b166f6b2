//! Authentication of a link's sender.

use std::collections::BTreeSet;
use std::sync::Arc;

use switchyard_registry::{Caller, Config, DEFAULT_VOTERS, NodeId, OnNoQuorum, Registry, Timings};
use tonic::Code;

use crate::peer::PeersConfig;
use crate::peer::proto::{Hello, Sender};
use crate::peer::receiving::check_sender;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_a2_the_sender_must_match_its_certificate() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = Config {
        cluster: "c".to_owned(),
        node: "node1".to_owned(),
        advertise: "127.0.0.1:1".to_owned(),
        hosts: BTreeSet::new(),
        secret: Default::default(),
        members: Vec::new(),
        seeds: None,
        voters: DEFAULT_VOTERS,
        data_dir: dir.path().to_owned(),
        timings: Timings::default(),
        dialer: Arc::new(crate::process::PlainPeerDialer),
        on_no_quorum: OnNoQuorum::Refuse,
    };
    let (registry, _services) = Registry::open(config).await.expect("a registry");
    registry.join().await.expect("a cluster of one");
    let known = registry.node_id();
    let config = PeersConfig {
        gate: Some(registry.peer_gate()),
        ..PeersConfig::new("c".to_owned(), known, "node1".to_owned())
    };
    let check = |certificate: Option<&str>, id: NodeId, name: &str| {
        let caller = Caller {
            address: None,
            names: certificate.map(|name| [name.to_owned()].into()),
        };
        let sender = Sender {
            id: id.0,
            name: name.to_owned(),
            ..Sender::default()
        };
        let hello = Hello {
            sender: Some(sender),
            ..Hello::default()
        };
        check_sender(&config, &caller, &hello).map_err(|status| status.code())
    };
    let refused = Err(Code::PermissionDenied);
    assert_eq!(check(Some("node1"), known, "node1"), Ok(()));
    assert_eq!(check(Some("node2"), known, "node1"), refused, "its name");
    assert_eq!(
        check(Some("node2"), known, "node2"),
        refused,
        "its identity"
    );
    assert_eq!(check(None, known, "node1"), Ok(()), "in plain text");
    // A non-member is refused with any certificate, or none.
    let non_member = NodeId(77);
    for certificate in [Some("node1"), Some("node2"), None] {
        let refused = check(certificate, non_member, certificate.unwrap_or("node1"));
        assert_eq!(refused, Err(Code::NotFound), "{certificate:?}");
    }
    assert_eq!(check(None, known, "node2"), refused, "another's name");
    registry.leave().await;
}
