//! Checks that iq responses return to the instance that asked (contract B2).
//!
//! The id of a request is the current period, so all instances use the same ids at the same time.

use std::collections::HashSet;

use anyhow::{Result, ensure};

use super::accounts::Moment;
use super::wire::attribute;

/// The domain that responds to every request.
pub(crate) const RESPONDER: &str = "responder.example";
/// Milliseconds between two requests of an instance.
pub(crate) const PERIOD: Moment = 500;

/// The requests of one connection.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    connection: usize,
    last: Moment,
    open: HashSet<Moment>,
    /// Requests up to this moment may be those of an earlier connection of the same instance.
    inherited: Option<Moment>,
}

impl Requests {
    pub(crate) fn new(connection: usize) -> Self {
        Self {
            connection,
            ..Self::default()
        }
    }

    /// The connection may continue an instance, and then gets the responses to its earlier requests.
    pub(crate) fn inherit_until(&mut self, connected: Moment) {
        self.inherited = Some(connected);
    }

    /// The request of this period, unless it has been sent.
    pub(crate) fn due(&mut self, domain: &str, now: Moment) -> Option<String> {
        let (id, asker) = (now - now % PERIOD, self.connection);
        (id > self.last).then(|| {
            self.last = id;
            self.open.insert(id);
            format!(
                "<iq type='get' id='{id}' from='{domain}' to='{RESPONDER}'>\
                 <query xmlns='urn:example:siege' asker='{asker}' original='{id}'/></iq>"
            )
        })
    }

    /// Checks a result or bounce. For a result of this connection's request, returns when that was sent.
    pub(crate) fn check(&mut self, iq: &str) -> Result<Option<Moment>> {
        let id = attribute(iq, "id").unwrap_or_default();
        let original = attribute(iq, "original").unwrap_or(id);
        ensure!(
            id == original && id.parse::<Moment>().is_ok(),
            "the id was not restored"
        );
        // Bounces lack `seen`, the id that the responder received.
        let Some(seen) = attribute(iq, "seen") else {
            return Ok(None);
        };
        let sent = id.parse()?;
        if attribute(iq, "asker") != Some(&self.connection.to_string()) {
            // A sole instance sends unchanged ids, and their responses may reach its successor.
            ensure!(
                seen == original || Some(sent) <= self.inherited,
                "another instance asked"
            );
            return Ok(None);
        }
        ensure!(self.open.remove(&sent), "the result came twice");
        Ok(Some(sent))
    }
}

/// The responder's result for `request`.
pub(crate) fn result_for(request: &str) -> Option<String> {
    let value = |name| attribute(request, name);
    let (id, from, asker, original) = (
        value("id")?,
        value("from")?,
        value("asker")?,
        value("original")?,
    );
    Some(format!(
        "<iq type='result' id='{id}' from='{RESPONDER}' to='{from}'>\
         <query xmlns='urn:example:siege' asker='{asker}' original='{original}' seen='{id}'/></iq>"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_must_reach_its_asker_once_with_the_original_id() {
        let [mut asker, mut other] = [1, 2].map(Requests::new);
        let [request, _] = [&mut asker, &mut other].map(|it| it.due("a.example", PERIOD).unwrap());
        let tagged = result_for(&request.replace(" id='", " id='tag-")).unwrap();
        let restored = tagged.replace(" id='tag-", " id='");
        assert!(asker.check(&tagged).is_err());
        assert!(other.check(&restored).is_err());
        other.inherit_until(PERIOD - 1);
        assert!(other.check(&restored).is_err());
        other.inherit_until(PERIOD);
        assert_eq!(other.check(&restored).unwrap(), None);
        assert_eq!(asker.check(&restored).unwrap(), Some(PERIOD));
        assert!(asker.check(&restored).is_err());
    }
}
