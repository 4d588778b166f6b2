//! The errors of the Raft log's files.

use std::io;
use std::path::PathBuf;

use crate::raft::codec::InvalidMessage;

/// Why the log cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LogDbError {
    #[error(transparent)]
    Db(#[from] redb::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a record of the log is invalid: {0}")]
    Record(#[from] InvalidMessage),
    #[error("the log has format {found}, but this version supports only {supported}")]
    Format { found: u64, supported: u64 },
    #[error("the log belongs to node {found:x}")]
    ForeignNode { found: u64 },
    #[error("the log has a hole: {count} entries from {first} to {last}")]
    Hole { count: u64, first: u64, last: u64 },
    #[error("the log is truncated: the last transaction is {found}, but {expected} was written")]
    Truncated { found: u64, expected: u64 },
    #[error("the file is missing, but {0} exists")]
    FileMissing(String),
    #[error("{path}: {error}")]
    Mark { path: PathBuf, error: io::Error },
    #[error("the log lacks the record {0:?}")]
    Missing(&'static str),
    #[error("{0}")]
    Earlier(String),
}

impl From<redb::BackendError> for LogDbError {
    fn from(error: redb::BackendError) -> Self {
        Self::Db(error.into())
    }
}
