//! The TOML reader that all sections use. It tracks the position of each key, parses typed values
//! and collects all errors. Start at [`Section`].

mod diagnostics;
mod files;
mod host_port;
mod key;
mod section;
mod snapshot;
mod syntax;
mod users;
mod value;
mod variables;

pub(super) use diagnostics::Diagnostics;
pub(crate) use diagnostics::{ConfigError, UnusedKeys};
pub(super) use diagnostics::{misspelling_of, nearest, suggestion};
pub(super) use files::ReferencedFile;
pub(crate) use files::{FromFiles, read_secret_file};
pub(super) use files::{check_secret, secret_env, secret_file};
pub(crate) use host_port::HostPort;
pub(super) use key::key;
pub(crate) use key::{ConfigKey, KeyTable, list, set};
pub(crate) use section::{Section, reject_plaintext};
pub(crate) use snapshot::{ConfigSnapshot, FileChange};
pub(super) use syntax::check_syntax;
pub(crate) use users::user_name;
pub(super) use value::{
    ConfigValue, Parsed, boolean, bytes, domain, host_port, integer, one_of, port,
    positive_or_infinity, socket_address, some, string, text, unsigned_or_infinity,
};
pub(super) use variables::{EnvLookup, Variables, quote_variables};
