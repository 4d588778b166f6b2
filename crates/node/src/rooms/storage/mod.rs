//! Keeps the record beyond one process: `replication` copies it to the other nodes, and `keeper` fills it
//! at a start and saves it in a `file`. Both use the messages of `encoding`.

mod encoding;
mod file;
mod keeper;
mod replication;

pub(crate) use self::encoding::REQUEST_BYTES;
pub(crate) use self::keeper::RecordKeeper;
pub(crate) use self::replication::Replication;
