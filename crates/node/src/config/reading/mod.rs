//! How a file is read: sections whose keys know their places, values with their bounds, and all mistakes at once.

mod file_of_key;
mod from_files;
mod host_port;
mod key;
mod problem;
mod secret_file;
mod section;
mod snapshot;
mod suggestion;
mod syntax;
mod tls_files;
mod value;
mod variables;

pub(super) use file_of_key::FileOfKey;
pub(crate) use from_files::FromFiles;
pub(crate) use host_port::HostPort;
pub(super) use key::key;
pub(crate) use key::{Key, Keys, list, set};
pub(super) use problem::Problems;
pub(crate) use problem::{ConfigError, UnusedKeys};
pub(crate) use secret_file::read_secret_file;
pub(super) use secret_file::{check_secret, secret_env, secret_file};
pub(crate) use section::{Section, refuse_plaintext};
pub(crate) use snapshot::{FileChange, Snapshot};
pub(super) use suggestion::{misspelling_of, nearest, suggestion};
pub(super) use syntax::{check_syntax, decode};
pub(super) use value::{
    Parsed, Value, boolean, domain, host_port, integer, one_of, port, positive_or_infinity,
    socket_address, string, text, whole_or_infinity,
};
pub(super) use variables::{Environment, Variables, quote_variables};
