//! Checks that iq responses return to the instance that asked (contract B2).
//!
//! The id of a request is the current period, so all instances use the same ids at the same time.

use std::collections::HashSet;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};
use switchyard_tests::Element;

use super::accounts::Moment;

/// The domain that responds to every request.
pub(crate) const RESPONDER: &str = "responder.example";
/// Milliseconds between two requests of an instance.
pub(crate) const PERIOD: Moment = 500;

/// The requests of one connection.
#[derive(Debug)]
pub(crate) struct Requests {
    /// The source address, which all connections of one copy share.
    copy: Ipv4Addr,
    connection: usize,
    last: Moment,
    open: HashSet<Moment>,
    /// When it connected, if it may continue an instance.
    inherited: Option<Moment>,
}

impl Requests {
    pub(crate) fn new(copy: Ipv4Addr, connection: usize) -> Self {
        Self {
            copy,
            connection,
            last: 0,
            open: HashSet::new(),
            inherited: None,
        }
    }

    /// The connection may continue its copy's instance, and then gets the responses to its earlier requests.
    pub(crate) fn inherit_until(&mut self, connected: Moment) {
        self.inherited = Some(connected);
    }

    /// The request of this period, unless it has been sent.
    pub(crate) fn due(&mut self, domain: &str, now: Moment) -> Option<String> {
        let (id, copy, connection) = (now - now % PERIOD, self.copy, self.connection);
        (id > self.last).then(|| {
            self.last = id;
            self.open.insert(id);
            format!(
                "<iq type='get' id='{id}' from='{domain}' to='{RESPONDER}'>\
                 <query xmlns='urn:example:siege' asker='{copy}/{connection}' original='{id}'/></iq>"
            )
        })
    }

    /// Checks a result or bounce. For a result of this connection's request, returns when that was sent.
    pub(crate) fn check(&mut self, iq: &Element) -> Result<Option<Moment>> {
        let id = iq.attribute("id");
        let original = query_attribute(iq, "original").unwrap_or(id);
        ensure!(
            id == original && id.parse::<Moment>().is_ok(),
            "the id was not restored"
        );
        // Bounces lack `seen`, the id that the responder received.
        let Some(seen) = query_attribute(iq, "seen") else {
            return Ok(None);
        };
        let sent = id.parse()?;
        let asker = query_attribute(iq, "asker").and_then(|it| it.split_once('/'));
        let (copy, connection) = asker.context("the result names no asker")?;
        if connection.parse::<usize>()? != self.connection {
            let is_inherited = copy.parse::<Ipv4Addr>()? == self.copy
                && self.inherited.is_some_and(|connected| sent <= connected);
            // A sole instance sends unchanged ids, and their responses may reach its successor.
            ensure!(seen == original || is_inherited, "another instance asked");
            return Ok(None);
        }
        ensure!(self.open.remove(&sent), "the result came twice");
        Ok(Some(sent))
    }
}

/// The responder's result for `request`.
pub(crate) fn result_for(request: &Element) -> Option<String> {
    let [id, from] = ["id", "from"].map(|name| request.attribute(name));
    let asker = query_attribute(request, "asker")?;
    let original = query_attribute(request, "original")?;
    Some(format!(
        "<iq type='result' id='{id}' from='{RESPONDER}' to='{from}'>\
         <query xmlns='urn:example:siege' asker='{asker}' original='{original}' seen='{id}'/></iq>"
    ))
}

fn query_attribute<'a>(iq: &'a Element, name: &str) -> Option<&'a str> {
    iq.child("query")?.attributes.get(name).map(String::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_must_reach_its_asker_once_with_the_original_id() {
        let [mut asker, mut next, mut other] = [(1, 1), (1, 2), (2, 3)]
            .map(|(copy, connection)| Requests::new(Ipv4Addr::new(127, 1, 0, copy), connection));
        let [request, _] = [&mut asker, &mut other].map(|it| it.due("a.example", PERIOD).unwrap());
        let tagged = result_for(&request.replace(" id='", " id='tag-").parse().unwrap()).unwrap();
        let restored: Element = tagged.replace(" id='tag-", " id='").parse().unwrap();
        assert!(asker.check(&tagged.parse().unwrap()).is_err());
        other.inherit_until(PERIOD);
        assert!(other.check(&restored).is_err());
        assert!(next.check(&restored).is_err());
        next.inherit_until(PERIOD - 1);
        assert!(next.check(&restored).is_err());
        next.inherit_until(PERIOD);
        assert_eq!(next.check(&restored).unwrap(), None);
        assert_eq!(asker.check(&restored).unwrap(), Some(PERIOD));
        assert!(asker.check(&restored).is_err());
    }
}
