//! `api.token` in the data directory: the credential of a node that has none configured.
//!
//! The node tells callers on its machine where the file is, and a command that can read it presents
//! it. Any account can listen on a free port and name that file too. The token therefore ends with the
//! address of its API, which is the only one that a command sends it to, and is new at every start.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::{self, Path, PathBuf};

use switchyard_listener::Secret;
use switchyard_registry::{Caller, replace_private_file};
use tonic::metadata::{BinaryMetadataValue, MetadataMap};

const FILE_NAME: &str = "api.token";
/// The response header with the path of the file.
const HEADER: &str = "switchyard-token-file-bin";
const MAX_FILE_LEN: u64 = 256;

/// The token of the account that runs a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OwnerToken {
    pub(crate) secret: Secret,
    /// `api.listen`
    pub(crate) address: SocketAddr,
    pub(super) file: PathBuf,
}

impl OwnerToken {
    /// The token for the API on `address`. `random` must be new at every start.
    pub(crate) fn new(random: &[u8], data_dir: &Path, address: SocketAddr) -> io::Result<Self> {
        Ok(Self {
            secret: Secret::new(&format!("{}@{address}", hex::encode(random))),
            address,
            file: path::absolute(data_dir.join(FILE_NAME))?,
        })
    }

    /// Writes the file, for its owner alone.
    pub(crate) fn save(&self) -> io::Result<()> {
        replace_private_file(&self.file, format!("{}\n", self.secret.expose()).as_bytes())
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// Whether `caller` is on the machine that has the file.
    pub(super) fn is_near(&self, caller: &Caller) -> bool {
        let ip = caller.address.map(|address| address.ip().to_canonical());
        ip.is_some_and(|ip| ip.is_loopback() || ip == self.address.ip())
    }

    /// Names the file in the `headers` of a response.
    pub(super) fn advertise(&self, headers: &mut MetadataMap) {
        let file = BinaryMetadataValue::from_bytes(self.file.as_os_str().as_bytes());
        headers.insert_bin(HEADER, file);
    }

    /// Reads the file that the `headers` of a response name. `None` unless it is a token file that
    /// this account may read.
    pub(crate) fn advertised_in(headers: &MetadataMap) -> Option<Self> {
        let name = headers.get_bin(HEADER)?.to_bytes().ok()?;
        let file = PathBuf::from(OsStr::from_bytes(&name));
        if !file.ends_with(FILE_NAME) || !fs::symlink_metadata(&file).ok()?.is_file() {
            return None;
        }
        let text = io::read_to_string(File::open(&file).ok()?.take(MAX_FILE_LEN)).ok()?;
        let token = text.trim_end();
        Some(Self {
            secret: Secret::new(token),
            address: token.split_once('@')?.1.parse().ok()?,
            file,
        })
    }

    /// Whether a connection to `called` is meant for the API that has this token.
    pub(crate) fn is_for(&self, called: SocketAddr) -> bool {
        let (own, ip) = (self.address.ip(), called.ip().to_canonical());
        let is_wildcard_match = match ip.is_unspecified() {
            true => own.is_loopback() || own.is_unspecified(),
            false => own.is_unspecified() && ip.is_loopback(),
        };
        called.port() == self.address.port() && (ip == own || is_wildcard_match)
    }
}
