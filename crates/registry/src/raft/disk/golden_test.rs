//! Checks this version's formats against `tests/golden`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use openraft::{CommittedLeaderId, EntryPayload};
use prost::Message;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::{DataDir, LogDb, LogDbError, OsEnvironment, RegistryEnvironment, snapshot};
use crate::pb::peer as pb;
use crate::raft::{LogEntry, LogId, RaftMember, RaftMembership, Replica, ReplicaState, Vote};
use crate::registry_test::{config, registration};
use crate::table::{CommandBatch, RowChange, RowChanges, TableCommand};
use crate::{
    Claim, ClusterId, DomainKey, Incarnation, Name, NewRegistration, NodeId, NodeSecret,
    RegistrationId, Registry, golden,
};

const NODE: u64 = 7;
const CLUSTER: u64 = 0x0123_4567_89ab_cdef;
/// Number of entries that the snapshot covers.
const IN_SNAPSHOT: usize = 4;

/// An environment in which each new node gets the id [`NODE`].
#[derive(Debug)]
struct FixedRandom;

impl RegistryEnvironment for FixedRandom {
    fn random(&self) -> io::Result<u64> {
        Ok(NODE << 16)
    }

    fn open_log(self: Arc<Self>, path: &Path, node: u64) -> Result<LogDb, LogDbError> {
        LogDb::open(path, node)
    }

    fn has_threads(&self) -> bool {
        true
    }
}

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(3, NODE), index)
}

/// Entries of every kind, with every kind of command.
fn entries() -> Vec<LogEntry> {
    let (node, incarnation) = (NodeId(NODE), Incarnation(3));
    let member = |name: &str| RaftMember {
        name: name.to_owned(),
        address: "127.0.0.1:1".to_owned(),
    };
    let members = BTreeMap::from([(NODE, member("n1")), (8, member("learner"))]);
    let joined = TableCommand::NodeJoined {
        node,
        name: "n1".to_owned(),
        address: "127.0.0.1:1".to_owned(),
        boot: 1,
        hosts: BTreeSet::from([DomainKey::prepared("host.example")]),
        secret: NodeSecret::new(b"no secret"),
        version: crate::ClusterVersion::V2,
    };
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Membership(RaftMembership::new(vec![BTreeSet::from([NODE])], members)),
        EntryPayload::Normal(joined.into()),
        EntryPayload::Normal(CommandBatch(Arc::new([
            TableCommand::HourPassed,
            TableCommand::Changes(RowChanges {
                node,
                incarnation,
                sequence: 5,
                changes: changes(),
            }),
            TableCommand::Expected(vec![(DomainKey::prepared("expected.example"), 900)]),
            TableCommand::NodeRemoved {
                node: NodeId(9),
                name: "gone".to_owned(),
            },
        ]))),
        EntryPayload::Normal(TableCommand::NodeLeft { node, incarnation }.into()),
        EntryPayload::Normal(TableCommand::NodeExpired { node, incarnation }.into()),
    ];
    let entries = (1..).map(log_id).zip(payloads);
    entries
        .map(|(log_id, payload)| LogEntry { log_id, payload })
        .collect()
}

fn changes() -> Vec<RowChange> {
    vec![
        RowChange::plain(NewRegistration {
            hidden: true,
            hold_ms: 5000,
            claim: Claim::Exclusive,
            ..registration("bücher.example", 11)
        }),
        RowChange::plain(NewRegistration {
            name: Name::of_prefix(DomainKey::prepared("chat")),
            internal: true,
            claim: Claim::TakeOver,
            ..registration("chat", 12)
        }),
        RowChange::plain(registration("away.example", 13)),
        RowChange::Unregister(
            Name::of_domain(DomainKey::prepared("away.example")),
            RegistrationId(13),
            None,
        ),
    ]
}

fn state() -> ReplicaState {
    let replica = Replica::new();
    entries()
        .into_iter()
        .take(IN_SNAPSHOT)
        .for_each(|entry| replica.apply_entry(entry));
    replica.read(ReplicaState::clone)
}

fn write(path: &Path) {
    let mut dir = DataDir::open(path, "test", "n1", Arc::new(FixedRandom)).unwrap();
    dir.log.save_cluster(1).unwrap();
    dir.log.begin_cluster(CLUSTER, log_id(0)).unwrap();
    dir.log.next_boot().unwrap();
    dir.log.append(&entries()).unwrap();
    dir.log.save_committed(Some(log_id(5)));
    dir.log.save_vote(Vote::new_committed(3, NODE)).unwrap();
    let (meta, bytes) = snapshot::encode(CLUSTER, &state());
    dir.snapshot.store(meta.last_log_id, &bytes).unwrap();
    drop(dir);
    // Most of a new file is preallocated space.
    let mut log = Database::open(path.join("registry.redb")).unwrap();
    log.compact(redb::CompactionMode::Maximum).unwrap();
}

/// The log's metadata records. Their position in the file is up to redb, so it is not compared.
fn records(path: &Path) -> BTreeMap<String, Vec<u8>> {
    let log = Database::open(path.join("registry.redb")).unwrap();
    let meta = TableDefinition::<&str, &[u8]>::new("meta");
    let meta = log.begin_read().unwrap().open_table(meta).unwrap();
    let records = meta.iter().unwrap().map(Result::unwrap);
    records
        .map(|(key, value)| (key.value().to_owned(), value.value().to_vec()))
        .collect()
}

#[tokio::test]
async fn a_data_directory_is_written_and_read_as_before() {
    let (new, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    write(new.path());
    for name in ["identity", "registry.mark", "registry.redb", "snapshot"] {
        let present = fs::read(new.path().join(name)).unwrap();
        let golden = golden::read(&format!("data_dir/{name}"), &present);
        assert!(present == golden || name == "registry.redb", "{name}");
        fs::write(old.path().join(name), golden).unwrap();
    }
    let present = records(new.path());
    for (key, value) in records(old.path()) {
        assert_eq!(present.get(&key), Some(&value), "{key}");
    }

    let dir = DataDir::open(old.path(), "test", "n1", Arc::new(OsEnvironment)).unwrap();
    assert_eq!(dir.log.entries(..).unwrap(), entries());
    assert_eq!(
        dir.log.read_vote().unwrap(),
        Some(Vote::new_committed(3, NODE))
    );
    assert_eq!(dir.log.former_clusters().unwrap(), [1]);
    let (snapshot, _) = dir.snapshot.load().unwrap().unwrap();
    assert_eq!(snapshot.table, state().table);
    assert_eq!(snapshot.table.names().count(), 2);
    assert_eq!(snapshot.membership, state().membership);
    drop(dir);

    let (registry, _services) = Registry::open(config(&old)).await.unwrap();
    registry.join().await.unwrap();
    assert_eq!(registry.cluster_id(), Some(ClusterId(CLUSTER)));
    assert!(
        registry
            .absence(&DomainKey::prepared("chat.host.example"))
            .is_some()
    );
    registry.shutdown().await;
}

#[test]
fn a_journal_is_written_and_read_as_before() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("registry.redb");
    let mut log = LogDb::open(&path, NODE).unwrap();
    log.purge(log_id(0)).unwrap();
    log.append(&entries()).unwrap();
    drop(log);
    let journal = path.with_extension("journal");
    let mut present = fs::read(&journal).unwrap();
    present.truncate(present.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    let golden = golden::read("registry.journal", &present);
    assert_eq!(present, golden);
    fs::write(&journal, golden).unwrap();
    let log = LogDb::open(&path, NODE).unwrap();
    assert_eq!(log.entries(..).unwrap(), entries());
}

#[test]
fn entries_are_sent_and_read_as_before() {
    let request = pb::AppendEntriesRequest {
        vote: Some(Vote::new_committed(3, NODE).into()),
        previous: Some(log_id(0).into()),
        entries: entries().iter().map(Into::into).collect(),
        ..pb::AppendEntriesRequest::default()
    };
    let golden = golden::read("append_entries.bin", &request.encode_to_vec());
    assert_eq!(request.encode_to_vec(), golden);
    let read = pb::AppendEntriesRequest::decode(&*golden).unwrap().entries;
    let read: Vec<LogEntry> = read.into_iter().map(|it| it.try_into().unwrap()).collect();
    assert_eq!(read, entries());
}
