//! Names that release 0f9ccac exported.

use crate::{Counts, RegexpError};

/// Why a glob pattern is invalid.
#[deprecated(note = "use `RegexpError`")]
pub type GlobError = RegexpError;

/// Traffic counters of one connection.
#[deprecated(
    note = "use `Counts`; `stanzas()` and `bytes()` are now `stanzas_out` and `bytes_out`"
)]
pub type OutboxCounters = Counts;
