//! Connectors that have reported why they have no instance. No I/O: time is an input.

use std::time::Duration;

use switchyard_listener::{CHECK_INTERVAL, ConnectorReport};
use tokio::time::Instant;

/// A report lasts for three of its connector's checks.
const LIFETIME: Duration = CHECK_INTERVAL.saturating_mul(3);
const MAX_REPORTS: usize = 1024;
/// So that one component's secret cannot displace the reports of the others.
const MAX_PER_DOMAIN: usize = 16;

#[derive(Debug, Default)]
pub(super) struct UnfitConnectors(Vec<(ConnectorReport, Instant)>);

impl UnfitConnectors {
    /// Replaces the earlier report of the same connector.
    pub(super) fn add(&mut self, report: ConnectorReport, now: Instant) {
        let is_same = |it: &ConnectorReport| (&it.domain, &it.id) == (&report.domain, &report.id);
        self.0.retain(|(it, until)| now < *until && !is_same(it));
        let of_domain = self.0.iter().filter(|it| it.0.domain == report.domain);
        let has_room = self.0.len() < MAX_REPORTS && of_domain.count() < MAX_PER_DOMAIN;
        if report.problem.is_some() && has_room {
            self.0.push((report, now + LIFETIME));
        }
    }

    pub(super) fn list(&self, now: Instant) -> Vec<ConnectorReport> {
        let current = self.0.iter().filter(|(_, until)| now < *until);
        current.map(|(report, _)| report.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use switchyard_listener::Domain;

    use super::*;

    #[test]
    fn the_latest_report_of_each_connector_lasts_until_it_is_withdrawn_or_expires() {
        for seed in 0..100 {
            let (mut random, mut now) = (fastrand::Rng::with_seed(seed), Instant::now());
            let (mut table, mut model) = (UnfitConnectors::default(), BTreeMap::new());
            for step in 0..200 {
                let key = (["a", "b"][random.usize(..2)], random.u8(..4).to_string());
                let problem = random.bool().then(|| step.to_string());
                let report = ConnectorReport {
                    domain: Domain::prepare(key.0).unwrap(),
                    source: [127, 0, 0, 1].into(),
                    id: key.1.clone(),
                    problem: problem.clone(),
                };
                table.add(report, now);
                model.insert(key, (problem, now));
                now += Duration::from_secs(random.u64(..6));
                let current = model.values().filter(|it| now - it.1 < LIFETIME);
                let mut expected: Vec<_> = current.filter_map(|it| it.0.clone()).collect();
                let listed = table.list(now).into_iter();
                let mut listed: Vec<_> = listed.filter_map(|it| it.problem).collect();
                expected.sort();
                listed.sort();
                assert_eq!(listed, expected, "seed {seed}");
            }
        }
    }
}
