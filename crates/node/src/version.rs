//! Which build of Switchyard this is.

/// The release, such as `0.1.0`.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The commit that was checked out when this was built, or `unknown`.
pub(crate) const COMMIT: &str = env!("SWITCHYARD_BUILT_FROM");
/// Version and commit, for display: `0.1.0 (0123456789)`.
pub(crate) const VERSION_AND_COMMIT: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (",
    env!("SWITCHYARD_BUILT_FROM"),
    ")"
);
