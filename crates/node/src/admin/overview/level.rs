use serde::Serialize;

use crate::admin::traffic::proto::Connection;

/// How much attention something needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Ok,
    Warning,
    Problem,
}

impl Level {
    /// A connection that causes trouble is a problem; one that suffers from it is a warning.
    pub(crate) fn of(connection: &Connection) -> Self {
        match connection.state.as_str() {
            // `quiet` is a domain without a connection.
            "ok" => Self::Ok,
            "slow" | "floods" | "down" => Self::Problem,
            _ => Self::Warning,
        }
    }
}
