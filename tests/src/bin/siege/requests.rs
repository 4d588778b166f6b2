//! Checks that iq responses return to the instance that asked (contract B2).
//!
//! The id of a request is the current period, so all instances use the same ids at the same time.

use std::collections::HashSet;

use anyhow::{Context, Result, ensure};

use super::accounts::{Moment, Receiver};
use super::wire::attribute;

/// The domain that responds to every request.
pub(crate) const RESPONDER: &str = "responder.example";
/// Milliseconds between two requests of an instance.
pub(crate) const PERIOD: Moment = 500;

/// The requests of one connection.
#[derive(Debug)]
pub(crate) struct Requests {
    own: Receiver,
    last: Moment,
    open: HashSet<Moment>,
    /// When it connected, if it may continue an instance.
    inherited: Option<Moment>,
}

impl Requests {
    pub(crate) fn new(own: Receiver) -> Self {
        Self {
            own,
            last: 0,
            open: HashSet::new(),
            inherited: None,
        }
    }

    /// The connection may continue an instance, and then gets the responses to its earlier requests.
    pub(crate) fn inherit_until(&mut self, connected: Moment) {
        self.inherited = Some(connected);
    }

    /// The request of this period, unless it has been sent.
    pub(crate) fn due(&mut self, domain: &str, now: Moment) -> Option<String> {
        let (id, asker, node) = (now - now % PERIOD, self.own.connection, self.own.node);
        (id > self.last).then(|| {
            self.last = id;
            self.open.insert(id);
            format!(
                "<iq type='get' id='{id}' from='{domain}' to='{RESPONDER}'>\
                 <query xmlns='urn:example:siege' asker='{node}/{asker}' original='{id}'/></iq>"
            )
        })
    }

    /// Checks a result or bounce. For a result of this connection's request, returns when that was sent.
    /// `was_cut_off` says whether a node was unreachable at a moment.
    pub(crate) fn check(
        &mut self,
        iq: &str,
        was_cut_off: impl Fn(usize, Moment) -> bool,
    ) -> Result<Option<Moment>> {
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
        let asker = attribute(iq, "asker").and_then(|it| it.split_once('/'));
        let (node, asker) = asker.context("the result names no asker")?;
        let (node, asker): (usize, usize) = (node.parse()?, asker.parse()?);
        if asker != self.own.connection {
            // Contract C2: all copies have one address, so a new one continues an instance on an unreachable node. The
            // old connection there goes on asking in that instance's name until its node is back.
            let is_inherited = self.inherited.is_some_and(|connected| {
                sent <= connected || asker < self.own.connection && was_cut_off(node, sent)
            });
            // A sole instance sends unchanged ids, and their responses may reach its successor.
            ensure!(seen == original || is_inherited, "another instance asked");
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
        let [mut asker, mut other] = [1, 2].map(|connection| {
            Requests::new(Receiver {
                node: 0,
                connection,
            })
        });
        let [request, _] = [&mut asker, &mut other].map(|it| it.due("a.example", PERIOD).unwrap());
        let tagged = result_for(&request.replace(" id='", " id='tag-")).unwrap();
        let restored = tagged.replace(" id='tag-", " id='");
        assert!(asker.check(&tagged, |_, _| false).is_err());
        assert!(other.check(&restored, |_, _| false).is_err());
        other.inherit_until(PERIOD - 1);
        assert!(other.check(&restored, |_, _| false).is_err());
        assert_eq!(other.check(&restored, |_, _| true).unwrap(), None);
        other.inherit_until(PERIOD);
        assert_eq!(other.check(&restored, |_, _| false).unwrap(), None);
        assert_eq!(asker.check(&restored, |_, _| false).unwrap(), Some(PERIOD));
        assert!(asker.check(&restored, |_, _| false).is_err());
    }
}
