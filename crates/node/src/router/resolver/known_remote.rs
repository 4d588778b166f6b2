use std::collections::HashSet;

use switchyard_listener::Domain;

/// Domains per generation. The set holds at most twice as many.
const GENERATION: usize = 16 * 1024;

/// Recently used domains that belong to other servers. Routing to them needs no quorum read (contract R7).
#[derive(Default)]
pub(super) struct KnownRemote {
    young: HashSet<Domain>,
    old: HashSet<Domain>,
}

impl KnownRemote {
    pub(super) fn insert(&mut self, domain: &Domain) {
        if self.young.insert(domain.clone()) && self.young.len() >= GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
    }

    /// Whether `domain` is known. A hit delays its eviction.
    pub(super) fn touch(&mut self, domain: &Domain) -> bool {
        if self.old.remove(domain) {
            self.insert(domain);
            return true;
        }
        self.young.contains(domain)
    }

    pub(super) fn remove(&mut self, domain: &Domain) -> bool {
        self.young.remove(domain) | self.old.remove(domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_the_set_is_bounded_and_keeps_domains_in_use() {
        let domain = |number: usize| Domain::prepare(&format!("{number}.example")).unwrap();
        let (mut known, used) = (KnownRemote::default(), domain(0));
        for number in 0..3 * GENERATION {
            known.insert(&domain(number));
            assert!(known.touch(&used));
        }
        assert!(!known.touch(&domain(1)));
        assert!(known.young.len() + known.old.len() <= 2 * GENERATION);
    }
}
