//! Opens, locks and validates a node's data directory.

use std::fmt::Write as _;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::environment::RegistryEnvironment;
use super::interrupted_install::{self, RepairError};
use super::log_db::LogDb;
use super::log_error::LogDbError;
use super::private_file;
use super::snapshot::{SnapshotError, SnapshotFile};
use crate::NodeId;

/// One node's registry files, locked against other processes and readable only by their owner.
///
/// ```text
/// identity          the node's names and id as text; written once, before everything else
/// lock              held while the node runs
/// registry.redb     Raft's log, vote and commit index
/// registry.journal  the latest entries of that log
/// registry.mark     the number of the last transaction in either
/// snapshot          the table at one log index; replaced atomically
/// ```
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) node: NodeId,
    pub(crate) log: LogDb,
    pub(crate) snapshot: SnapshotFile,
    pub(crate) lock: File,
}

/// Why a data directory cannot be used. Nothing in it has been changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// It cannot be read or written.
    #[error("cannot use the data directory {path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// Another process holds its lock.
    #[error("the data directory {0} is in use by another process")]
    Locked(PathBuf),
    /// It belongs to a cluster with another name.
    #[error("the data directory {path} belongs to cluster {found:?}, not {expected:?}")]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster it belongs to.
        found: String,
        /// The cluster in the configuration.
        expected: String,
    },
    /// It belongs to a node with another name.
    #[error("the data directory {path} belongs to node {found:?}, not {expected:?}")]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The node it belongs to.
        found: String,
        /// The node in the configuration.
        expected: String,
    },
    /// A file was written by a version with another format.
    #[error("{path} was written by another version of this program: {detail}")]
    Version {
        /// The file.
        path: PathBuf,
        /// How the format differs.
        detail: String,
    },
    /// A file is damaged or missing.
    #[error(
        "{path} is damaged: {detail}; on a single node, or if a majority of the cluster is running, remove the \
         whole data directory and restart this node as a new member; if the majority is lost for good, first run \
         \"switchyard cluster recover\" on an intact node"
    )]
    Corrupted {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        detail: String,
    },
    /// Raft could not start from what is on disk.
    #[error("cannot start from the data directory {path}: {detail}")]
    Start {
        /// The directory.
        path: PathBuf,
        /// The error from openraft.
        detail: String,
    },
}

const FORMAT: &str = "1";
pub(super) const IDENTITY: &str = "identity";
pub(super) const LOG: &str = "registry.redb";
pub(super) const SNAPSHOT: &str = "snapshot";

// === impl DataDir ===

impl DataDir {
    /// Opens or creates the directory `path` for `node` in `cluster`.
    pub(crate) fn open(
        path: &Path,
        cluster: &str,
        node: &str,
        environment: Arc<dyn RegistryEnvironment>,
    ) -> Result<Self, OpenError> {
        environment
            .check_disk()
            .map_err(|error| io_error(path, error))?;
        private_file::make_directory(path).map_err(|error| io_error(path, error))?;
        let lock = lock(path)?;
        let identity = path.join(IDENTITY);
        let log = path.join(LOG);
        let id = match fs::read_to_string(&identity) {
            Ok(text) => check_identity(path, &text, cluster, node)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if log.exists() {
                    return Err(corrupted(&identity, "it is missing"));
                }
                make_identity(&identity, cluster, node, &*environment)?
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(corrupted(&identity, "it is not text"));
            }
            Err(error) => return Err(io_error(&identity, error)),
        };
        let opened = environment.open_log(&log, id.0);
        let mut opened = opened.map_err(|error| log_error(&log, error))?;
        let snapshot = SnapshotFile::new(path.join(SNAPSHOT));
        if let Some(cluster) = opened.cluster().map_err(|error| log_error(&log, error))? {
            activate_first_snapshot(path, cluster)?;
            let repaired = interrupted_install::repair(&mut opened, &snapshot, cluster, id);
            repaired.map_err(|error| match error {
                RepairError::Log(error) => log_error(&log, error),
                RepairError::Snapshot(error) => snapshot_error(path, error),
            })?;
        }
        opened.snapshot = Some(snapshot.clone());
        Ok(Self {
            node: id,
            log: opened,
            snapshot,
            lock,
        })
    }
}

/// Where a recovery stages the first snapshot of `cluster`, until the log belongs to that cluster.
pub(super) fn first_snapshot(path: &Path, cluster: u64) -> PathBuf {
    path.join(format!("{SNAPSHOT}.{cluster:016x}"))
}

/// Moves the staged snapshot into place, if there is one. This is the last step of a recovery.
pub(super) fn activate_first_snapshot(path: &Path, cluster: u64) -> Result<(), OpenError> {
    let (first, snapshot) = (first_snapshot(path, cluster), path.join(SNAPSHOT));
    if !first.exists() {
        return Ok(());
    }
    fs::rename(&first, &snapshot)
        .and_then(|()| private_file::sync_directory(&snapshot))
        .map_err(|error| io_error(&first, error))
}

fn lock(path: &Path) -> Result<File, OpenError> {
    let file = path.join("lock");
    let lock = private_file::open(&file).map_err(|error| io_error(&file, error))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => Err(OpenError::Locked(path.to_owned())),
        Err(TryLockError::Error(error)) => Err(io_error(&file, error)),
    }
}

/// Writes the identity file, with a new node id of 48 random bits.
fn make_identity(
    file: &Path,
    cluster: &str,
    node: &str,
    environment: &dyn RegistryEnvironment,
) -> Result<NodeId, OpenError> {
    let failed = |error| io_error(file, error);
    let random = environment.random().map_err(failed)?;
    let id = (random >> 16).max(1);
    let mut text =
        String::from("# The identity of one Switchyard node. Neither edit nor copy it.\n");
    // Writing to a string cannot fail.
    let _ = write!(
        text,
        "format: {FORMAT}\ncluster: {cluster}\nnode: {node}\nid: {id}\n"
    );
    private_file::replace(file, text.as_bytes()).map_err(failed)?;
    Ok(NodeId(id))
}

fn check_identity(path: &Path, text: &str, cluster: &str, node: &str) -> Result<NodeId, OpenError> {
    let file = path.join(IDENTITY);
    let field = |key: &str| {
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix(": "));
        value.ok_or_else(|| corrupted(&file, format!("it lacks {key:?}")))
    };
    let format = field("format")?;
    if format != FORMAT {
        let detail = format!("format {format}, not {FORMAT}");
        return Err(OpenError::Version { path: file, detail });
    }
    let found = field("cluster")?;
    if found != cluster {
        return Err(OpenError::OtherCluster {
            path: path.to_owned(),
            found: found.to_owned(),
            expected: cluster.to_owned(),
        });
    }
    let found = field("node")?;
    if found != node {
        return Err(OpenError::OtherNode {
            path: path.to_owned(),
            found: found.to_owned(),
            expected: node.to_owned(),
        });
    }
    let id = field("id")?;
    id.parse()
        .map(NodeId)
        .map_err(|_| corrupted(&file, format!("the id {id:?} is not a number")))
}

// === errors ===

pub(super) fn io_error(path: &Path, error: io::Error) -> OpenError {
    OpenError::Io {
        path: path.to_owned(),
        error,
    }
}

pub(crate) fn corrupted(path: &Path, detail: impl Into<String>) -> OpenError {
    OpenError::Corrupted {
        path: path.to_owned(),
        detail: detail.into(),
    }
}

pub(super) fn log_error(path: &Path, error: LogDbError) -> OpenError {
    // redb reports these kinds for a file with a wrong header or a truncated file.
    let unreadable = |path: &Path, error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => corrupted(path, error.to_string()),
        io::ErrorKind::UnexpectedEof => corrupted(path, "it is too short"),
        _ => io_error(path, error),
    };
    match error {
        LogDbError::Io(error) | LogDbError::Db(redb::Error::Io(error)) => unreadable(path, error),
        LogDbError::Mark { path, error } => unreadable(&path, error),
        LogDbError::Db(redb::Error::DatabaseAlreadyOpen) => OpenError::Locked(path.to_owned()),
        LogDbError::Format { .. } | LogDbError::Db(redb::Error::UpgradeRequired(_)) => {
            OpenError::Version {
                path: path.to_owned(),
                detail: error.to_string(),
            }
        }
        error => corrupted(path, error.to_string()),
    }
}

pub(crate) fn snapshot_error(path: &Path, error: SnapshotError) -> OpenError {
    let path = path.join(SNAPSHOT);
    match error {
        SnapshotError::Io(error) => OpenError::Io { path, error },
        SnapshotError::Format => OpenError::Version {
            path,
            detail: error.to_string(),
        },
        SnapshotError::Damaged => corrupted(&path, "its header, length or checksum is wrong"),
        error => corrupted(&path, error.to_string()),
    }
}
