//! The table of domains, with which `switchyard status`, `top` and the page start.

use std::time::{Duration, UNIX_EPOCH};

use serde::Serialize;
use switchyard_listener::system;

use super::Level;
use crate::admin::status::proto::{DomainStatus, Instance};
use crate::admin::verdict::DomainState;
use crate::units::duration;

/// More instances than this are counted instead of listed.
const MAX_MACHINES: usize = 2;

/// One row of the table.
#[derive(Debug, Serialize)]
pub(crate) struct DomainSummary {
    pub(crate) level: Level,
    /// One for each of [`Self::HEADINGS`].
    pub(crate) cells: [String; 6],
    /// The reasons for its state.
    pub(crate) why: String,
}

impl DomainSummary {
    /// Each heading, and whether its column is numeric.
    pub(crate) const HEADINGS: [(&str, bool); 6] = [
        ("DOMAIN", false),
        ("STATE", false),
        ("ACTIVE", false),
        ("STANDBYS", false),
        ("UPLINK", false),
        ("TAKEOVER", false),
    ];

    pub(crate) fn new(domain: &DomainStatus) -> Self {
        let takeover = (domain.last_takeover_ms > 0).then(|| {
            let time = UNIX_EPOCH + Duration::from_millis(domain.last_takeover_ms);
            format!(
                "{} ago",
                duration(system::now().duration_since(time).unwrap_or_default())
            )
        });
        let machines = |instances| match domain.level() {
            DomainState::Unknown => "?".to_owned(),
            _ => machines(instances),
        };
        let cells = [
            domain.domain.clone(),
            domain.state.clone(),
            machines(&domain.active),
            machines(&domain.standbys),
            match domain.uplink_acknowledged {
                true => "acked".to_owned(),
                false => domain.uplink.clone(),
            },
            takeover.unwrap_or_default(),
        ];
        Self {
            level: match domain.level() {
                DomainState::Ok => Level::Ok,
                DomainState::Warning => Level::Warning,
                DomainState::Unknown | DomainState::Down => Level::Problem,
            },
            cells: cells.map(|it| if it.is_empty() { "-".to_owned() } else { it }),
            why: domain.problems.join("; "),
        }
    }
}

fn machines(instances: &[Instance]) -> String {
    let listed = instances
        .iter()
        .take(MAX_MACHINES)
        .map(|copy| match &*copy.machine {
            "" => "?",
            machine => machine,
        });
    let listed = listed.collect::<Vec<_>>().join(",");
    match instances.len().saturating_sub(MAX_MACHINES) {
        0 => listed,
        more => format!("{listed},+{more}"),
    }
}
