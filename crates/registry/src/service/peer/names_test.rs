//! Tests that peer calls are bound to the caller's certificate.

use std::collections::BTreeSet;
use std::sync::Arc;

use tonic::{Code, Request};

use crate::NodeId;
use crate::dialer::TcpDialer;
use crate::pb::peer as pb;
use crate::pb::peer::membership_server::Membership as _;
use crate::pb::peer::raft_server::Raft as _;
use crate::table::{CommandBatch, TableCommand};
use crate::{Caller, Config, OnNoQuorum, Registry, Timings};

/// A request from a caller whose certificate carries `name`.
fn from<T>(name: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(Caller {
        address: None,
        names: Some([name.to_owned()].into()),
    });
    request
}

/// The cluster has the member n1. Requests come with its certificate, or with that of n2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_a2_a_certificate_cannot_be_used_as_another_node() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config {
        cluster: "test".to_owned(),
        node: "n1".to_owned(),
        advertise: "127.0.0.1:1".to_owned(),
        hosts: BTreeSet::new(),
        secret: Default::default(),
        members: Vec::new(),
        seeds: None,
        voters: crate::DEFAULT_VOTERS,
        data_dir: dir.path().to_owned(),
        timings: Timings::default(),
        dialer: Arc::new(TcpDialer),
        on_no_quorum: OnNoQuorum::Refuse,
    };
    let (registry, services) = Registry::open(config).await.unwrap();
    registry.join().await.unwrap();
    let id = registry.node_id().0;
    let peers = &services.membership;
    let header = registry.core.identity.header(id);

    let hello = || registry.core.hello();
    peers.hello(from("n1", hello())).await.unwrap();
    peers.hello(from("N1", hello())).await.unwrap();
    let refused = peers.hello(from("n2", hello())).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    let expected = "the certificate is for n2, not for n1";
    assert_eq!(refused.message(), expected);
    // Plain-text connections have no certificate to check.
    peers.hello(Request::new(hello())).await.unwrap();

    let read = || pb::ReadIndexRequest {
        header: Some(header),
        vote: None,
    };
    peers.read_index(from("n1", read())).await.unwrap();
    let refused = peers.read_index(from("n2", read())).await.unwrap_err();
    assert_eq!(refused.message(), expected);
    let renew = || pb::RenewRequest {
        header: Some(header),
        ..pb::RenewRequest::default()
    };
    let refused = peers.renew(from("n2", renew())).await.unwrap_err();
    assert_eq!(refused.message(), expected);
    let drain = pb::DrainRequest {
        header: Some(header),
    };
    let refused = peers.drain(from("n2", drain)).await.unwrap_err();
    assert_eq!(refused.message(), expected);

    // A join request can claim another node's id, or its name.
    let join = |id, name: &str| pb::JoinRequest {
        cluster: "test".to_owned(),
        node: Some(pb::Member {
            id,
            name: name.to_owned(),
            address: "127.0.0.1:2".to_owned(),
        }),
        to: header.to,
    };
    for request in [join(id, "n2"), join(77, "n1")] {
        let refused = peers.join(from("n2", request)).await.unwrap_err();
        assert_eq!(refused.message(), expected);
    }

    let vote = |candidate| pb::VoteRequest {
        header: Some(header),
        vote: Some(pb::Vote {
            term: 1,
            candidate,
            committed: false,
        }),
        last_log_id: None,
    };
    let refused = services.raft.vote(from("n2", vote(id))).await.unwrap_err();
    assert_eq!(refused.message(), expected);
    let refused = services.raft.vote(from("n1", vote(77))).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "a vote for another");
    services.raft.vote(from("n1", vote(id))).await.unwrap();

    // Unknown ids are refused with any certificate.
    let unknown = pb::Header { from: 77, ..header };
    let header = Some(unknown);
    for name in ["n1", "n9"] {
        let vote = pb::VoteRequest {
            header,
            ..vote(unknown.from)
        };
        let refused = services.raft.vote(from(name, vote)).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable);
        let drain = pb::DrainRequest { header };
        let refused = peers.drain(from(name, drain)).await.unwrap_err();
        assert_eq!(refused.code(), Code::NotFound);
        let read = pb::ReadIndexRequest { header, vote: None };
        let refused = peers.read_index(from(name, read)).await.unwrap_err();
        assert_eq!(refused.code(), Code::NotFound);
    }
    // A member cannot take another name.
    let rename = |name: &str| pb::ProposeRequest {
        header: Some(registry.core.identity.header(id)),
        batch: Some(
            (&CommandBatch::from(TableCommand::NodeJoined {
                node: NodeId(id),
                name: name.to_owned(),
                address: "127.0.0.1:1".to_owned(),
                boot: 0,
                hosts: BTreeSet::new(),
                secret: Default::default(),
                version: crate::ClusterVersion::CURRENT,
            }))
                .into(),
        ),
    };
    let refused = peers.propose(from("n1", rename("n2"))).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    peers.propose(from("n1", rename("n1"))).await.unwrap();
    registry.leave().await;
}
