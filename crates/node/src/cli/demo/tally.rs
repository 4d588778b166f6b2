use std::collections::BTreeSet;
use std::fmt;

/// Accounts for numbered messages: each arrives once and in order, or bounces. The first is number 1.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    sent: u64,
    /// Messages that have neither arrived nor bounced.
    open: BTreeSet<u64>,
    arrived: u64,
    /// Highest number that has arrived.
    highest: u64,
    /// Messages that have bounced and not arrived.
    only_bounced: BTreeSet<u64>,
    bounces: u64,
    /// Until a node is killed, a bounce is a fault.
    may_bounce: bool,
    /// The first thing that went wrong.
    fault: Option<String>,
}

impl Tally {
    /// Takes the number of the next message.
    pub(crate) fn send(&mut self) -> u64 {
        self.sent += 1;
        self.open.insert(self.sent);
        self.sent
    }

    /// Notes the arrival of message `number`.
    pub(crate) fn arrived(&mut self, number: u64) {
        let is_expected = self.open.remove(&number) || self.only_bounced.remove(&number);
        if !is_expected || number <= self.highest {
            let highest = self.highest;
            self.fault(format!(
                "message {number} arrived again or late, after {highest}"
            ));
        }
        self.arrived += 1;
        self.highest = self.highest.max(number);
    }

    /// Notes that message `number` came back as an error.
    pub(crate) fn bounced(&mut self, number: u64) {
        if !self.may_bounce {
            self.fault(format!("message {number} bounced while all nodes ran"));
        }
        if self.only_bounced.contains(&number) {
            self.fault(format!("message {number} bounced twice"));
        }
        if self.open.remove(&number) {
            self.only_bounced.insert(number);
        }
        self.bounces += 1;
    }

    pub(crate) const fn allow_bounces(&mut self) {
        self.may_bounce = true;
    }

    /// Notes something else that must not happen.
    pub(crate) fn fault(&mut self, what: String) {
        self.fault.get_or_insert(what);
    }

    /// How many have arrived.
    pub(crate) const fn received(&self) -> u64 {
        self.arrived
    }

    /// How many have no outcome yet.
    pub(crate) fn open(&self) -> usize {
        self.open.len()
    }

    /// The first thing that went wrong.
    pub(crate) fn first_fault(&self) -> Option<&str> {
        self.fault.as_deref()
    }

    /// Whether every message has an outcome; if not, why.
    pub(crate) fn verdict(&self) -> Result<(), String> {
        match (&self.fault, self.open()) {
            (Some(fault), _) => Err(fault.clone()),
            (None, 0) if self.arrived == 0 => Err("no message arrived".to_owned()),
            (None, 0) => Ok(()),
            (None, lost) => Err(format!("{lost} of {} messages are missing", self.sent)),
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (arrived, lost) = (self.arrived, self.open());
        let bounced = self.only_bounced.len() as u64;
        let both = self.bounces - bounced;
        writeln!(f, "{} messages", self.sent)?;
        writeln!(f, "{arrived:>10} delivered: each arrived once and in order")?;
        writeln!(
            f,
            "{both:>10} of those also bounced, because the killed node had not confirmed them"
        )?;
        writeln!(f, "{bounced:>10} bounced to their sender instead")?;
        writeln!(f, "{lost:>10} lost")
    }
}

#[cfg(test)]
mod tests {
    use super::Tally;

    /// A negative number is a bounce, and 0 is the kill.
    fn tally(events: &[i64]) -> Tally {
        let mut tally = Tally::default();
        assert_eq!([(); 3].map(|()| tally.send()), [1, 2, 3]);
        for event in events {
            match event {
                0 => tally.allow_bounces(),
                1.. => tally.arrived(event.unsigned_abs()),
                _ => tally.bounced(event.unsigned_abs()),
            }
        }
        tally
    }

    #[test]
    fn contract_d1_d2_only_once_and_in_order_or_a_bounce_after_the_kill_is_right() {
        assert_eq!(tally(&[1, 2, 3]).verdict(), Ok(()));
        for (events, fault) in [
            (&[1, 2][..], "1 of 3 messages are missing"),
            (&[1, 3, 2], "message 2 arrived again or late, after 3"),
            (&[1, 2, 2, 3], "message 2 arrived again or late, after 2"),
            (&[1, -2, 3], "message 2 bounced while all nodes ran"),
            (&[1, 0, -2, -2, 3], "message 2 bounced twice"),
        ] {
            assert_eq!(tally(events).verdict(), Err(fault.to_owned()));
        }
    }

    #[test]
    fn the_summary_counts_each_outcome() {
        let tally = tally(&[1, 0, -1, -2, 2, -3]);
        assert_eq!(tally.verdict(), Ok(()));
        let text = tally.to_string();
        let counts = text.lines().flat_map(|it| it.split_whitespace().next());
        assert_eq!(counts.collect::<Vec<_>>(), ["3", "2", "2", "1", "0"]);
    }
}
