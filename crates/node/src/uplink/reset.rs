//! Ends the streams of this node's components after a gap in their uplink (`reset_components`,
//! contract U6), and while a required uplink is down (contract U8).

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_listener::internal::system::{HashMap, HashSet};
use switchyard_registry::internal::UplinkRecord;
use tokio::sync::watch;
use tokio::time::Instant;

use super::context::{UplinkContext, UplinkRouter};
use super::machine::Epoch;
use super::rows;
use super::table::Uplink;
use crate::instances::{Changed, may_be_cut_off};
use crate::peer::ConnectionRef;
use crate::timers::cut_off_hold;

const GAP_TEXT: &str = "The connection to the XMPP server was interrupted, please connect again";
/// Lets the bounces for the stanzas whose `hold` has just expired reach the component first.
const BOUNCE_TIME: Duration = Duration::from_millis(250);
const OUTAGE_TEXT: &str =
    "The uplink to the XMPP server is down, and this domain requires it; please connect again";
const CUT_OFF_TEXT: &str =
    "This node is cut off from the cluster and its uplink; please connect to another node";

/// Resets the components of `domains` after each gap, until the channel closes.
pub(super) async fn watch_gaps(
    cx: UplinkContext,
    router: Arc<impl UplinkRouter>,
    mut domains: watch::Receiver<HashSet<Domain>>,
) {
    let mut feed = cx.cluster.locals.by_domain.feed();
    let mut watched = HashMap::<Domain, _>::default();
    loop {
        let changed = tokio::select! {
            changed = feed.next() => changed,
            changed = domains.changed() => {
                if changed.is_err() {
                    return;
                }
                let domains = domains.borrow_and_update();
                watched.retain(|domain, _| domains.contains(domain));
                for domain in domains.iter() {
                    let hold = cx.table.group_of(domain).map(|it| it.hold()).unwrap_or_default();
                    watched.entry(domain.clone()).or_insert_with(|| GapDetector::new(Instant::now(), hold));
                }
                Changed::All
            }
        };
        for (domain, _) in cx.table.groups_of(&changed) {
            if let Some(gaps) = watched.get_mut(&domain)
                && gaps.observe(open_epochs(&cx, &domain), Instant::now())
            {
                for outbox in router
                    .streams(&domain)
                    .into_iter()
                    .filter_map(|(_, outbox)| outbox)
                {
                    outbox.reset(GAP_TEXT);
                }
            }
        }
    }
}

/// Each connection of a node that publishes no epochs counts as an epoch of its own.
fn open_epochs(cx: &UplinkContext, domain: &Domain) -> Vec<(Option<Epoch>, Option<ConnectionRef>)> {
    let epoch = |uplink: &Arc<Uplink>| {
        let row = rows::find(cx, &uplink.name).filter(UplinkRecord::is_open)?;
        let epoch = UplinkRecord::epoch_of(&row);
        Some((epoch, epoch.is_none().then_some((row.incarnation, row.id))))
    };
    let group = cx.table.group_of(domain);
    group
        .iter()
        .flat_map(|it| &it.all)
        .filter_map(epoch)
        .collect()
}

/// Detects whether the server could not reach a domain between two observations of its open
/// uplinks. `T` identifies a series of connections without a gap.
struct GapDetector<T> {
    /// A component loses no stanza if the first connection opens before this time.
    startup_ends_at: Instant,
    last_open: Vec<T>,
}

impl<T: PartialEq> GapDetector<T> {
    fn new(now: Instant, hold: Duration) -> Self {
        Self {
            // The hold began a little earlier, when the process started.
            startup_ends_at: now + hold * 2 / 3,
            last_open: Vec::new(),
        }
    }

    /// True if a gap has just ended.
    fn observe(&mut self, open: Vec<T>, now: Instant) -> bool {
        if open.is_empty() {
            return false;
        }
        let is_startup = self.last_open.is_empty() && now < self.startup_ends_at;
        let is_continuous = open.iter().any(|it| self.last_open.contains(it));
        self.last_open = open;
        !is_startup && !is_continuous
    }
}

/// Tracks which domains have an open uplink, and resets components whose required one is down.
/// Never returns.
pub(super) async fn watch_outages(cx: UplinkContext) {
    let mut feed = cx.cluster.locals.by_domain.feed();
    loop {
        let (changed, mut stranded) = (feed.next().await, Vec::new());
        for (domain, group) in cx.table.groups_of(&changed) {
            let now = Instant::now();
            let outage = cx.observe_uplinks(&group, now);
            let Some((early, last)) = group.required_hold().and_then(|hold| {
                Some((
                    outage.deadline(cut_off_hold(hold))?,
                    outage.deadline(hold)? + BOUNCE_TIME,
                ))
            }) else {
                continue;
            };
            let instances = cx.cluster.locals.all_at(domain.as_str()).into_iter();
            if now < early {
                feed.remind(&domain, early);
            } else if now < last {
                feed.remind(&domain, last);
                // A resumable client looks for another node by itself.
                stranded.extend(instances.filter(|instance| instance.token.is_none()));
            } else {
                instances.for_each(|instance| instance.outbox.reset(OUTAGE_TEXT));
            }
        }
        if !stranded.is_empty() && may_be_cut_off(&cx.registry).await {
            for instance in stranded {
                instance.outbox.reset(CUT_OFF_TEXT);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u6_a_gap_is_reported_once_and_only_if_no_uplink_stayed_open() {
        let (now, hold) = (Instant::now(), Duration::from_secs(30));
        let mut gaps = GapDetector::new(now, hold);
        for (open, is_gap) in [
            (vec![1], false),
            (vec![], false),
            (vec![1, 2], false),
            (vec![2], false),
            (vec![3], true),
            (vec![3], false),
        ] {
            assert_eq!(gaps.observe(open.clone(), now), is_gap, "{open:?}");
        }
        assert!(GapDetector::new(now, hold).observe(vec![1], now + hold));
    }
}
