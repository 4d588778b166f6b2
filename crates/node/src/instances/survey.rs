//! Paces the work that looks at every instance of a name.

use std::time::Duration;

/// Below this many instances, a survey is repeated as often as it is needed.
const FEW: usize = 16;
const PAUSE_PER_INSTANCE: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// For how long the result of a look at so many `instances` stands in for the next. Each login and
/// each idle instance can call for one, which would make the total cost quadratic.
pub(crate) fn survey_pause(instances: usize) -> Duration {
    match instances < FEW {
        true => Duration::ZERO,
        false => MAX_PAUSE.min(PAUSE_PER_INSTANCE * u32::try_from(instances).unwrap_or(u32::MAX)),
    }
}
