//! `--copy-to`, which puts the binary into a volume for a gateway's image. Switchyard's own image
//! has no `cp`.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::NamedTempFile;

use crate::process::executable;

/// Copies this executable into `dir`. The rename leaves connectors that run an earlier copy
/// undisturbed.
pub(super) fn executable_to(dir: &Path) -> io::Result<()> {
    let mut copy = NamedTempFile::new_in(dir)?;
    let file = copy.as_file_mut();
    io::copy(&mut File::open(executable()?)?, file)?;
    file.set_permissions(Permissions::from_mode(0o755))?;
    file.sync_all()?;
    copy.persist(dir.join("switchyard"))?;
    Ok(())
}
