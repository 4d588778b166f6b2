//! Decides whether a silent instance can be disconnected early (contract B3, B6).
//!
//! It can if another instance is responsive: connected, acknowledging, not draining, and with the
//! [`PingStanding`] that the caller wants. Two nodes never both disconnect their last instance,
//! because each reports its own as silent before it queries the other.

use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_listener::PingStanding;
use switchyard_registry::{InstanceRow, Name, Presence};
use tokio::time::Instant;

use super::action::{Action, Context};
use crate::instances::survey::survey_pause;

/// How long the result of a query counts, from its start. An instance that recovers needs longer
/// than this to time out again, so no result is applied to an instance that other nodes have seen
/// responsive since the query began.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Queries {
    /// The start of the current query for each name, and whether it has found a replacement.
    open: BTreeMap<(Name, PingStanding), (Instant, bool)>,
    /// Until when a name with many instances is not searched again, after a search that found nothing.
    paused: BTreeMap<(Name, PingStanding), Instant>,
}

impl Queries {
    /// Whether a responsive instance can replace a silent one of `name`. Other nodes are asked in
    /// the background, and a later call gets their result.
    pub(super) fn has_replacement(
        &mut self,
        name: &Name,
        wanted: PingStanding,
        cx: Context<'_>,
        actions: &mut Vec<Action>,
    ) -> bool {
        let key = (name.clone(), wanted);
        if self.paused.get(&key).is_some_and(|until| cx.now < *until) {
            return false;
        }
        let mut rows = cx.table.rows(name);
        rows.retain(|it| it.presence == Presence::Connected);
        let is_found = self.search(name, wanted, &rows, cx, actions);
        if !is_found
            && let pause = survey_pause(rows.len())
            && !pause.is_zero()
        {
            self.paused.retain(|_, until| cx.now < *until);
            self.paused.insert(key, cx.now + pause);
        }
        is_found
    }

    fn search(
        &mut self,
        name: &Name,
        wanted: PingStanding,
        rows: &[InstanceRow],
        cx: Context<'_>,
        actions: &mut Vec<Action>,
    ) -> bool {
        let domains = cx.locals.domains_of(name);
        let mut remote = BTreeMap::new();
        for domain in domains.iter().filter(|_| rows.len() > 1) {
            let others = rows.iter().map(|it| &it.registration).filter(|it| {
                !it.placement.is_draining && cx.locals.domains_of(&it.name).contains(domain)
            });
            if best_standing(domain.as_str(), cx) >= Some(wanted) {
                return true;
            }
            let nodes = others.map(|it| it.node).filter(|it| *it != cx.table.node);
            remote.extend(nodes.map(|node| (node, domain.clone())));
        }
        self.open
            .retain(|_, (started, _)| cx.now < *started + QUERY_TIMEOUT);
        if remote.is_empty() {
            return false;
        }
        let query = self.open.entry((name.clone(), wanted)).or_insert_with(|| {
            actions.push(Action::FindReplacement(name.clone(), wanted, remote));
            (cx.now, false)
        });
        query.1
    }

    /// The query that began at `started` has found a responsive instance.
    pub(super) fn found_replacement(&mut self, query: &(Name, PingStanding), started: Instant) {
        if let Some((_, has_found)) = self.open.get_mut(query).filter(|it| it.0 == started) {
            *has_found = true;
            self.paused.remove(query);
        }
    }
}

/// The best standing among this node's responsive instances of `domain`, if it has any.
pub(crate) fn best_standing(domain: &str, cx: Context<'_>) -> Option<PingStanding> {
    let responsive = cx.locals.all_at(domain).into_iter().filter(|instance| {
        let row = cx.table.own_row(&instance.name, instance.registration);
        row.is_some_and(|it| !it.registration.placement.is_draining)
            && !instance.outbox.is_silent()
            && instance.outbox.close_reason().is_none()
    });
    responsive
        .map(|instance| instance.outbox.meter().ping_standing())
        .max()
}
