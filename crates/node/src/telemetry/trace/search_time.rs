use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use memchr::{memchr, memmem};
use switchyard_listener::jid;
use tokio::time::Instant;

/// In each second stanzas are searched for so long (contract G3)...
const IN_ALL: Duration = Duration::from_millis(200);
/// ...and those from one domain for so long: a flood hides nobody else.
const EACH: Duration = Duration::from_millis(50);

/// The time that traces take from routing.
#[derive(Debug, Default)]
pub(super) struct SearchTime {
    until: Option<Instant>,
    in_all: Duration,
    by_sender: HashMap<u64, Duration>,
    keys: RandomState,
}

impl SearchTime {
    /// Who pays for searching `run`; `None`: there is no time left for it.
    pub(super) fn payer(&mut self, now: Instant, run: &[u8]) -> Option<u64> {
        if self.until.is_none_or(|until| now >= until) {
            *self = Self {
                until: Some(now + Duration::from_secs(1)),
                ..Self::default()
            };
        }
        let sender = self.keys.hash_one(sender_of(run));
        let spent = self.by_sender.get(&sender).copied().unwrap_or_default();
        (self.in_all < IN_ALL && spent < EACH).then_some(sender)
    }

    pub(super) fn spend(&mut self, payer: u64, time: Duration) {
        self.in_all += time;
        *self.by_sender.entry(payer).or_default() += time;
    }
}

/// The domain of the first `from`, found without parsing, which is what costs the time. It may be wrong.
fn sender_of(run: &[u8]) -> Option<&[u8]> {
    let front = run.get(..4096).unwrap_or(run);
    let (quote, value) = front
        .get(memmem::find(front, b"from=")? + "from=".len()..)?
        .split_first()?;
    Some(jid::domain_bytes(value.get(..memchr(*quote, value)?)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_a_flood_uses_up_its_own_time_and_four_use_up_all() {
        let (mut time, start) = (SearchTime::default(), Instant::now());
        let mut search = |second, from: &str| {
            let payer = time.payer(
                start + Duration::from_secs(second),
                format!("<iq from='{from}'/>").as_bytes(),
            );
            payer.map(|payer| time.spend(payer, EACH)).is_some()
        };
        let searched = ["x@a", "y@a", "b", "c", "d", "e"].map(|from| search(0, from));
        assert_eq!(searched, [true, false, true, true, true, false]);
        assert!(search(1, "a"));
    }
}
