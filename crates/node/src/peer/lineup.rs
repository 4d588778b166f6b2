use std::hash::{DefaultHasher, Hash, Hasher};

/// Which instances a domain has. When that changes, conversations move from one to another, and what is under way
/// has to arrive before anything newer is sent (contract D2, R2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Lineup(u64);

impl<I: Hash> FromIterator<I> for Lineup {
    /// Whatever their order. One alone has all conversations, whoever it is.
    fn from_iter<T: IntoIterator<Item = I>>(instances: T) -> Self {
        let (mut count, mut sum) = (0, 0_u64);
        for instance in instances {
            let mut hasher = DefaultHasher::new();
            instance.hash(&mut hasher);
            sum = sum.wrapping_add(hasher.finish());
            count += 1;
        }
        match count {
            0 | 1 => Self::default(),
            _ => Self(sum),
        }
    }
}
