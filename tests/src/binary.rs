//! Finds or builds the `switchyard` binary.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, bail, ensure};

/// The binary under test: `SWITCHYARD_BIN` if that is set, otherwise this workspace's. A test
/// program builds it once, in its own profile. Other programs use the binary next to their own.
///
/// # Errors
///
/// When it does not exist or does not compile.
pub fn switchyard() -> Result<&'static Path> {
    static BINARY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    if crate::simulation::is_active() {
        // Only [`crate::os::Child`] can start this.
        return Ok(Path::new("/simulated/switchyard"));
    }
    match BINARY.get_or_init(|| find_or_build().map_err(|error| format!("{error:#}"))) {
        Ok(path) => Ok(path),
        Err(error) => bail!("{error}"),
    }
}

fn find_or_build() -> Result<PathBuf> {
    if let Some(path) = env::var_os("SWITCHYARD_BIN").map(PathBuf::from) {
        ensure!(
            path.is_file(),
            "SWITCHYARD_BIN is no file: {}",
            path.display()
        );
        // A connector runs in its own directory.
        return Ok(std::path::absolute(path)?);
    }
    let own = env::current_exe().context("the test program does not know its own path")?;
    if !own.parent().is_some_and(|dir| dir.ends_with("deps")) {
        let beside = own.with_file_name("switchyard");
        let is_there = beside.is_file();
        ensure!(
            is_there,
            "no {}: cargo build --release --workspace",
            beside.display()
        );
        return Ok(beside);
    }
    // TARGET/PROFILE/deps/TEST-HASH, or TARGET/TRIPLE/PROFILE/... with an explicit build target.
    let profile_dir = own
        .ancestors()
        .nth(2)
        .context("the test program lies outside a target directory")?;
    let depth = 1 + usize::from(env::var_os("CARGO_BUILD_TARGET").is_some());
    let target_dir = profile_dir
        .ancestors()
        .nth(depth)
        .context("the profile's directory has no parent")?;
    let profile = match profile_dir.file_name().and_then(|name| name.to_str()) {
        Some("debug") => "test",
        Some(name) => name,
        None => bail!("the profile's directory has no name"),
    };
    let cargo = env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    // Cargo's variables for this package would rerun the build scripts that watch them.
    let own_package = env::vars_os().map(|(name, _)| name).filter(|name| {
        let name = name.to_string_lossy();
        let own = ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"];
        own.iter().any(|own| name.starts_with(own))
    });
    let mut build = Command::new(cargo);
    own_package.for_each(|name| {
        build.env_remove(name);
    });
    // All members and a test among the targets, so that features are unified as in
    // `cargo test --workspace` and no dependency is compiled twice.
    let status = build
        .args([
            "build",
            "--quiet",
            "--workspace",
            "--bin",
            "switchyard",
            "--test",
            "end_to_end",
            "--profile",
            profile,
        ])
        .arg("--target-dir")
        .arg(target_dir)
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .status()
        .context("cargo did not start")?;
    ensure!(status.success(), "the binary does not compile");
    Ok(profile_dir.join("switchyard"))
}
