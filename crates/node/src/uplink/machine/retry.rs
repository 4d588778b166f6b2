//! How long a node waits before it asks for the uplink again.

use std::time::Duration;

use switchyard_listener::HostFault;

use super::interface::{Failure, RowError};

/// A connection that has lasted this long works.
pub(crate) const LASTING: Duration = Duration::from_secs(60);
/// Leaves time for an election and a handshake within 2 seconds of the server's return.
const QUICK: Duration = Duration::from_millis(700);
/// The first pause after a refusal that only an operator can fix.
const SLOW: Duration = Duration::from_secs(5);
const LONGEST: Duration = Duration::from_secs(10);

/// `last` is the previous pause.
pub(super) fn pause_after(failure: &Failure, last: Duration) -> Duration {
    let doubled = |least| (last * 2).clamp(least, LONGEST);
    let fault = match failure {
        Failure::Row(RowError::Taken) | Failure::Stopped => return Duration::ZERO,
        Failure::Ended { lasted, .. } if *lasted >= LASTING => return Duration::ZERO,
        Failure::Row(RowError::Refused(_)) | Failure::Lapsed => return QUICK,
        Failure::Ended { end, .. } => end.fault,
        Failure::Dial(error) => error.fault,
    };
    match fault {
        HostFault::Silent => Duration::ZERO,
        HostFault::Credentials => doubled(SLOW),
        // Two programs that replace each other's connection would otherwise do so at full speed.
        HostFault::Conflict => doubled(QUICK),
        _ => QUICK,
    }
}
