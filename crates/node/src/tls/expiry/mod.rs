//! When the certificates that a node uses expire, and saying so in time (contract A6).

mod certificate_file;
mod certificate_files;
mod findings;
mod reminders;

pub(crate) use certificate_file::{CertificateFile, notice};
pub(crate) use certificate_files::CertificateFiles;
pub(crate) use findings::findings;
