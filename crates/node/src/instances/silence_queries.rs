//! Remembers whether other nodes have a responsive instance in place of a silent one (contract B3).

use std::collections::HashMap;
use std::time::Duration;

use switchyard_registry::Name;
use tokio::time::Instant;

/// How long the result of a query counts, from its start. An instance that recovers needs longer than this to time out
/// again, so no result is applied to an instance that other nodes have seen responsive since the query began.
pub(crate) const VALIDITY: Duration = Duration::from_secs(2);

/// The current queries to other nodes, at most one per name.
#[derive(Debug, Default)]
pub(crate) struct SilenceQueries(HashMap<Name, Query>);

#[derive(Debug)]
struct Query {
    started: Instant,
    has_found: bool,
}

impl SilenceQueries {
    /// False if a query for `name` exists already.
    pub(crate) fn start(&mut self, name: &Name, started: Instant) -> bool {
        let is_new = !self.0.contains_key(name);
        if is_new {
            let has_found = false;
            self.0.insert(name.clone(), Query { started, has_found });
        }
        is_new
    }

    pub(crate) fn note_found(&mut self, name: &Name) {
        if let Some(query) = self.0.get_mut(name) {
            query.has_found = true;
        }
    }

    pub(crate) fn has_found(&self, name: &Name, now: Instant) -> bool {
        let query = self.0.get(name);
        query.is_some_and(|it| it.has_found && now < it.started + VALIDITY)
    }

    pub(crate) fn end(&mut self, name: &Name) {
        self.0.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use switchyard_registry::DomainKey;

    use super::*;

    #[test]
    fn contract_b3_a_result_counts_only_shortly_after_its_query_started() {
        let name = Name::of_domain(DomainKey::prepared("bot.example"));
        let (mut queries, start) = (SilenceQueries::default(), Instant::now());
        assert!(queries.start(&name, start));
        assert!(!queries.has_found(&name, start));
        queries.note_found(&name);
        assert!(!queries.start(&name, start + VALIDITY / 2));
        assert!(queries.has_found(&name, start + VALIDITY / 2));
        assert!(!queries.has_found(&name, start + VALIDITY));
        queries.end(&name);
        assert!(queries.start(&name, start + VALIDITY));
        assert!(!queries.has_found(&name, start + VALIDITY));
    }
}
