//! Durable state: Raft's log and vote, the table's snapshot, and the node's identity.

mod data_dir;
mod environment;
#[cfg(test)]
mod failing_disk;
#[cfg(test)]
mod golden_test;
#[cfg(test)]
mod install_test;
mod interrupted_install;
mod journal;
mod log_db;
mod log_error;
mod log_store;
mod mark;
mod private_file;
mod recovery;
mod snapshot;
mod stall;
mod state_machine;
#[cfg(test)]
mod store_test;

pub use self::data_dir::OpenError;
pub(crate) use self::data_dir::{DataDir, corrupted, snapshot_error};
pub use self::environment::RegistryEnvironment;
pub(crate) use self::environment::{OsEnvironment, run_blocking};
pub(crate) use self::log_store::LogStore;
pub use self::private_file::{
    replace as replace_private_file, replace_with as replace_private_file_with,
};
pub(crate) use self::snapshot::SnapshotContent;
#[cfg(test)]
pub(crate) use self::snapshot::encode as encode_snapshot;
pub(crate) use self::stall::DiskStall;
pub(crate) use self::state_machine::StateMachine;
#[cfg(test)]
pub(crate) use self::{journal::JOURNAL_BYTES, log_db::LogDb, log_error::LogDbError};
pub(crate) use recovery::RecoveryDir;
