use std::collections::{HashMap, HashSet, VecDeque};

use crate::guard::SourceNetwork;

/// Where so many wait, sources or those of one source, the newest goes first: whoever has waited for
/// long has given up by the time that he would be served, and so would everybody after him.
const CROWDED: usize = 32;
/// Greetings that are remembered, at least; twice as many at most.
const REMEMBERED: usize = 16 * 1024;
/// Waiting ones beyond which those who have given up are looked for.
const PRUNED: usize = 1024;

/// The random number with which a `ClientHello` begins (RFC 8446 §4.1.2). No client sends one twice.
pub(super) type Random = [u8; 32];

/// What somebody asks for, in the order in which it is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// To end a handshake for which the dear part has been done.
    Ending,
    /// To begin one.
    Greeting,
    /// To begin one with what was recorded and is played again.
    Replay,
}

/// Who waits for work to be done, and in which order. Sites take turns, and so do the sources of each: one that asks
/// for much waits for it itself (contract G3).
pub(super) struct Turns<T> {
    /// By [`Phase`].
    phases: [Networks<48, Networks<64, VecDeque<T>>>; 3],
    waiting: usize,
    /// Prune when so many wait.
    prune_at: usize,
}

/// The greetings that have been seen lately.
#[derive(Default)]
pub(super) struct Greetings {
    young: HashSet<Random>,
    old: HashSet<Random>,
}

/// Lines of those who wait, one for each network of so many bits.
struct Networks<const BITS: u32, L> {
    /// Each network that waits, once.
    order: VecDeque<SourceNetwork>,
    waiting: HashMap<SourceNetwork, L>,
}

/// Who waits behind each other.
trait Line: Default {
    type Work;

    fn push(&mut self, source: SourceNetwork, work: Self::Work);

    fn pop(&mut self) -> Option<Self::Work>;

    /// Forgets what is given up, and says how much is left.
    fn prune(&mut self, is_given_up: &impl Fn(&Self::Work) -> bool) -> usize;

    fn is_empty(&self) -> bool;
}

// === impl Turns ===

impl<T> Default for Turns<T> {
    fn default() -> Self {
        Self {
            phases: Default::default(),
            waiting: 0,
            prune_at: PRUNED,
        }
    }
}

impl<T> Turns<T> {
    /// Queues `work` of `source`. Work of which `is_given_up` says so is forgotten now and then, so
    /// that no more is kept than twice what is waited for.
    pub(super) fn push(
        &mut self,
        source: SourceNetwork,
        phase: Phase,
        work: T,
        is_given_up: impl Fn(&T) -> bool,
    ) {
        if self.waiting >= self.prune_at {
            let left = self.phases.iter_mut().map(|of| of.prune(&is_given_up));
            self.waiting = left.sum();
            self.prune_at = PRUNED.max(2 * self.waiting);
        }
        self.waiting += 1;
        self.phases[phase as usize].push(source, work);
    }

    /// What is to be done next.
    pub(super) fn pop(&mut self) -> Option<T> {
        let work = self.phases.iter_mut().find_map(Line::pop)?;
        self.waiting -= 1;
        Some(work)
    }
}

// === impl Greetings ===

impl Greetings {
    /// Takes note of `random`, and says what it begins.
    pub(super) fn phase(&mut self, random: Random) -> Phase {
        if self.young.len() >= REMEMBERED {
            self.old = std::mem::take(&mut self.young);
        }
        match self.young.insert(random) && !self.old.contains(&random) {
            true => Phase::Greeting,
            false => Phase::Replay,
        }
    }
}

// === impl Networks ===

impl<const BITS: u32, L> Default for Networks<BITS, L> {
    fn default() -> Self {
        Self {
            order: VecDeque::new(),
            waiting: HashMap::new(),
        }
    }
}

impl<const BITS: u32, L: Line> Line for Networks<BITS, L> {
    type Work = L::Work;

    fn push(&mut self, source: SourceNetwork, work: L::Work) {
        let network = source.within(BITS);
        let waiting = self.waiting.entry(network).or_default();
        if waiting.is_empty() {
            self.order.push_back(network);
        }
        waiting.push(source, work);
    }

    fn pop(&mut self) -> Option<L::Work> {
        let is_crowded = self.order.len() > CROWDED;
        let network = next(&mut self.order)?;
        let waiting = self.waiting.get_mut(&network)?;
        let work = waiting.pop();
        match (waiting.is_empty(), is_crowded) {
            (true, _) => drop(self.waiting.remove(&network)),
            // Behind everybody else, seen from where the next one is taken.
            (false, true) => self.order.push_front(network),
            (false, false) => self.order.push_back(network),
        }
        work
    }

    fn prune(&mut self, is_given_up: &impl Fn(&L::Work) -> bool) -> usize {
        let mut left = 0;
        self.waiting.retain(|_, waiting| {
            left += waiting.prune(is_given_up);
            !waiting.is_empty()
        });
        self.order
            .retain(|network| self.waiting.contains_key(network));
        left
    }

    fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

impl<T> Line for VecDeque<T> {
    type Work = T;

    fn push(&mut self, _: SourceNetwork, work: T) {
        self.push_back(work);
    }

    fn pop(&mut self) -> Option<T> {
        next(self)
    }

    fn prune(&mut self, is_given_up: &impl Fn(&T) -> bool) -> usize {
        self.retain(|work| !is_given_up(work));
        self.len()
    }

    fn is_empty(&self) -> bool {
        Self::is_empty(self)
    }
}

fn next<T>(waiting: &mut VecDeque<T>) -> Option<T> {
    match waiting.len() > CROWDED {
        true => waiting.pop_back(),
        false => waiting.pop_front(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn from(last: u8) -> SourceNetwork {
        IpAddr::from([192, 0, 2, last]).into()
    }

    fn push(turns: &mut Turns<usize>, source: u8, work: usize) {
        turns.push(from(source), Phase::Greeting, work, |_| false);
    }

    fn all(turns: &mut Turns<usize>) -> Vec<usize> {
        std::iter::from_fn(|| turns.pop()).collect()
    }

    #[test]
    fn contract_g3_sources_take_turns() {
        let mut turns = Turns::default();
        for work in 0..5 {
            push(&mut turns, 1, work);
        }
        push(&mut turns, 2, 10);
        push(&mut turns, 3, 20);
        push(&mut turns, 2, 11);
        assert_eq!(all(&mut turns), [0, 10, 20, 1, 11, 2, 3, 4]);
        assert_eq!(turns.waiting, 0);
    }

    #[test]
    fn contract_g3_a_site_with_many_networks_has_one_turn_in_two() {
        let mut turns = Turns::default();
        let from = |site: u16, network: u16| {
            let address = [0x2001, 0xdb8, site, network, 0, 0, 0, 1];
            SourceNetwork::from(IpAddr::from(address))
        };
        for network in 0..1000 {
            turns.push(from(1, network), Phase::Greeting, 1, |_| false);
        }
        for _ in 0..3 {
            turns.push(from(2, 0), Phase::Greeting, 2, |_| false);
        }
        assert_eq!(all(&mut turns)[..6], [1, 2, 1, 2, 1, 2]);
    }

    #[test]
    fn contract_g4_who_comes_behind_a_crowd_of_its_own_source_is_next() {
        let mut turns = Turns::default();
        for work in 0..1000 {
            push(&mut turns, 1, work);
        }
        assert_eq!(turns.pop(), Some(999));
        let left = all(&mut turns);
        // Everybody comes to his turn, and in order once there are few.
        assert_eq!(left.len(), 999);
        assert!(left.ends_with(&[30, 31]), "{left:?}");
    }

    #[test]
    fn contract_g4_who_comes_behind_a_crowd_of_sources_is_next_and_each_has_its_turn() {
        let mut turns = Turns::default();
        for source in 0..200 {
            push(&mut turns, source, source.into());
        }
        for work in [200, 201] {
            push(&mut turns, 200, work);
        }
        assert_eq!([turns.pop(), turns.pop()], [Some(200), Some(199)]);
        let left = all(&mut turns);
        assert_eq!(left.len(), 200);
        assert!(left[160..].contains(&201), "{left:?}");
    }

    #[test]
    fn contract_g3_what_is_played_again_comes_last() {
        let mut greetings = Greetings::default();
        let mut turns = Turns::default();
        for work in 0..10 {
            let phase = greetings.phase([7; 32]);
            assert_eq!(phase == Phase::Replay, work > 0);
            turns.push(from(work), phase, work, |_| false);
        }
        turns.push(from(0), greetings.phase([8; 32]), 10, |_| false);
        turns.push(from(0), Phase::Ending, 11, |_| false);
        assert_eq!([(); 4].map(|()| turns.pop()), [11, 0, 10, 1].map(Some));
        // Whoever makes us forget has sent many others.
        for number in 0..10 * REMEMBERED as u64 {
            let mut random = [0; 32];
            random[..8].copy_from_slice(&number.to_be_bytes());
            assert_eq!(greetings.phase(random), Phase::Greeting);
        }
        assert!(greetings.young.len() + greetings.old.len() <= 2 * REMEMBERED);
    }

    #[test]
    fn contract_g3_nothing_is_kept_for_those_who_have_given_up() {
        let mut turns = Turns::default();
        for work in 0..100_000_usize {
            // All but one of a thousand.
            let given_up = |work: &usize| !work.is_multiple_of(1000);
            let phase = [Phase::Ending, Phase::Greeting, Phase::Replay][work % 3];
            turns.push(from((work % 7) as u8), phase, work, given_up);
            assert!(turns.waiting <= 2 * PRUNED);
        }
        let kept = turns.waiting;
        assert_eq!(all(&mut turns).len(), kept);
    }
}
