//! Golden files, for the tests of each crate: see `README.md` beside this file.

use std::path::Path;
use std::{env, fs};

/// Reads the golden file `name`. If it is missing and `SWITCHYARD_WRITE_GOLDEN` is set, creates it
/// from `present`. An existing file is never replaced.
pub(crate) fn read(name: &str, present: &[u8]) -> Vec<u8> {
    let above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let mut dirs = above.map(|dir| dir.join("tests/golden"));
    let path = dirs
        .find(|dir| dir.is_dir())
        .expect("golden files")
        .join(name);
    if env::var_os("SWITCHYARD_WRITE_GOLDEN").is_some() && !path.exists() {
        fs::write(&path, present).expect("a golden file can be written");
    }
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
