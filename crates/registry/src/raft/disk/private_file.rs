//! Files that only their owner can read. They list the connected components, and a copy of them
//! could vote as this node.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// Opens or creates a file for reading and writing, and keeps its contents.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    options().read(true).truncate(false).open(path)
}

/// Opens or creates a file for writing, and truncates it.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    before_write()?;
    options().truncate(true).open(path)
}

/// Precedes each change of a file, so that a test can make it fail.
#[cfg(not(test))]
#[expect(clippy::unnecessary_wraps, reason = "it can fail in tests")]
pub(super) const fn before_write() -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
pub(super) use super::failing_disk::before_write;

/// Syncs `file`, and moves it from `temporary` to `path`. The caller syncs the directory.
pub(super) fn commit(file: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    before_write()?;
    file.sync_all()?;
    before_write()?;
    fs::rename(temporary, path)
}

/// Writes a file atomically and durably.
///
/// # Errors
///
/// When the disk fails or is full. No partial file remains.
pub fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    replace_with(path, |file| file.write_all(contents))
}

/// Replaces a file atomically and durably with what `write` puts into an empty one.
///
/// # Errors
///
/// When `write` or the disk fails. No partial file remains.
pub fn replace_with(
    path: &Path,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let written = create(&temporary).and_then(|mut file| {
        before_write()?;
        write(&mut file)?;
        commit(&file, &temporary, path)
    });
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_directory(path)
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true).mode(FILE_MODE);
    options
}

/// Creates a directory and its parents, or restricts an existing one and its files to their owner.
/// Files of another user, as on some container volumes, stay unchanged.
pub(crate) fn make_directory(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    match fs::DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        made => return made,
    }
    // `path` may be a symbolic link to a directory.
    restrict_permissions(path, DIRECTORY_MODE)?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            restrict_permissions(&entry.path(), FILE_MODE)?;
        }
    }
    Ok(())
}

fn restrict_permissions(path: &Path, mask: u32) -> io::Result<()> {
    let present = fs::metadata(path)?.permissions().mode() & 0o7777;
    let wanted = present & mask;
    if wanted == present {
        return Ok(());
    }
    match fs::set_permissions(path, Permissions::from_mode(wanted)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let path = path.display();
            tracing::warn!(
                event = "data_dir_exposed",
                %path, %error,
                "Node data is accessible to other users: restrict its permissions"
            );
            Ok(())
        }
        result => result,
    }
}

/// Makes a rename durable by syncing the directory that contains `path`.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    before_write()?;
    match path.parent() {
        Some(directory) => File::open(directory)?.sync_all(),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn existing_permissions_are_restricted_to_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("a/b");
        make_directory(&data).unwrap();
        assert_eq!(mode(&data), DIRECTORY_MODE);
        let new = data.join("new");
        create(&new).unwrap();
        assert_eq!(mode(&new), FILE_MODE);

        let old = data.join("old");
        fs::write(&old, "kept").unwrap();
        fs::set_permissions(&old, Permissions::from_mode(0o664)).unwrap();
        fs::set_permissions(&data, Permissions::from_mode(0o755)).unwrap();
        make_directory(&data).unwrap();
        assert_eq!((mode(&data), mode(&old)), (DIRECTORY_MODE, FILE_MODE));
        open(&old).unwrap();
        assert_eq!(fs::read_to_string(&old).unwrap(), "kept");
    }
}
