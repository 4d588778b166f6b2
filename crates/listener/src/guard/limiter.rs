use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use super::log_limit::LogLimit;
use super::source_network::SourceNetwork;

/// One place in so many is for guests who have been told to go and have not gone yet. When all of
/// these are taken, newcomers wait for the moment that it takes: each guest holds an open file.
const LEAVING: usize = 8;
/// Bits of the IPv6 network that one customer has.
const SITE: u32 = 48;

/// Connections none of which has a right to its place: those of strangers, before they have shown
/// who they are. Whoever comes is let in; when there are too many, the source with the most of them
/// loses its oldest (contract G4). So whoever speaks at once is heard, however many others are
/// silent, on the same machine as well. A source is an IPv4 address or a /64 of IPv6; those of one /48 count together
/// first.
///
/// The same holds for whatever else has a [`Source`]: servers that are being dialled, by the domain for which.
pub struct Crowd<S: Source = SourceNetwork> {
    /// For log lines.
    purpose: &'static str,
    most: usize,
    leaving: usize,
    /// Places that others do not need now, and that there may be more guests for, up to a bound.
    spare: Option<(Arc<Semaphore>, usize)>,
    guests: Mutex<Guests<S>>,
    left: Notify,
    log: LogLimit,
}

/// A place in a [`Crowd`], free again when this is dropped.
pub struct Guest<S: Source = SourceNetwork> {
    place: Mutex<Place<S>>,
    sent_away: CancellationToken,
}

struct Place<S: Source> {
    crowd: Arc<Crowd<S>>,
    source: S,
    number: u64,
}

/// For what somebody is in a [`Crowd`]: who has the most of them there has to make room.
pub trait Source: Ord + Clone + fmt::Display + Send + Sync + 'static {
    /// Those that have the same one of it count together first.
    #[must_use]
    fn site(&self) -> Self;
}

impl Source for SourceNetwork {
    fn site(&self) -> Self {
        self.within(SITE)
    }
}

/// Who is there; decides who has to go.
struct Guests<S> {
    /// What tells each to go, by the number in which they came.
    sources: BTreeMap<S, BTreeMap<u64, CancellationToken>>,
    count: usize,
    last: u64,
    leaving: usize,
}

// === impl Crowd ===

impl Crowd {
    /// Of at most `most` connections, two at least.
    #[must_use]
    pub fn new(purpose: &'static str, most: usize) -> Arc<Self> {
        Self::of(purpose, most)
    }

    /// Of at most `most` connections, and more while `spare` has permits: one for each of them, up
    /// to `bound` in all.
    #[must_use]
    pub fn sharing(
        purpose: &'static str,
        most: usize,
        spare: &Arc<Semaphore>,
        bound: usize,
    ) -> Arc<Self> {
        Self::with_spare(purpose, most, Some((Arc::clone(spare), bound)))
    }
}

impl<S: Source> Crowd<S> {
    /// Of at most `most`, two at least, whatever it is that crowds.
    #[must_use]
    pub fn of(purpose: &'static str, most: usize) -> Arc<Self> {
        Self::with_spare(purpose, most, None)
    }

    fn with_spare(
        purpose: &'static str,
        most: usize,
        spare: Option<(Arc<Semaphore>, usize)>,
    ) -> Arc<Self> {
        let leaving = (most / LEAVING).max(1);
        Arc::new(Self {
            purpose,
            most: most.saturating_sub(leaving).max(1),
            leaving,
            spare,
            guests: Mutex::new(Guests::new()),
            left: Notify::new(),
            log: LogLimit::default(),
        })
    }

    /// Lets one from `source` in; somebody else may have to go for it.
    pub async fn admit(self: &Arc<Self>, source: impl Into<S>) -> Guest<S> {
        while self.guests.lock().leaving >= self.leaving {
            // One that leaves wakes one that waits. It may do so between the look and this: then it is remembered.
            self.left.notified().await;
        }
        // There may be room for more of those that wait.
        self.left.notify_one();
        let sent_away = CancellationToken::new();
        Guest {
            place: Mutex::new(self.place(source.into(), sent_away.clone())),
            sent_away,
        }
    }

    fn place(self: &Arc<Self>, source: S, sent_away: CancellationToken) -> Place<S> {
        let most = self.most();
        let mut guests = self.guests.lock();
        let number = guests.enter(source.clone(), sent_away);
        let crowded_out = guests.make_room(most);
        drop(guests);
        if let Some(crowded_out) = crowded_out {
            self.note(crowded_out, most);
        }
        Place {
            crowd: Arc::clone(self),
            source,
            number,
        }
    }

    fn most(&self) -> usize {
        let spare = self.spare.as_ref().map_or(0, |(spare, bound)| {
            spare
                .available_permits()
                .min(bound.saturating_sub(self.most))
        });
        self.most.saturating_add(spare)
    }

    fn note(&self, source: S, connections: usize) {
        if let Some(suppressed) = self.log.admit() {
            let purpose = self.purpose;
            tracing::warn!(
                event = "connection_evicted",
                purpose,
                %source,
                connections,
                suppressed,
                "Too many connections: the oldest of the source with the most is closed"
            );
        }
    }
}

impl<S: Source> fmt::Debug for Crowd<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut crowd = f.debug_struct("Crowd");
        crowd
            .field("purpose", &self.purpose)
            .field("most", &self.most);
        crowd.finish_non_exhaustive()
    }
}

// === impl Guest ===

impl<S: Source> Guest<S> {
    /// Ready when the connection must be closed, to make room for another.
    pub fn sent_away(&self) -> WaitForCancellationFuture<'_> {
        self.sent_away.cancelled()
    }

    /// The same, for whoever cannot borrow.
    #[must_use]
    pub fn token(&self) -> CancellationToken {
        self.sent_away.clone()
    }

    /// Says where the connection comes from, where a proxy has told it.
    pub fn comes_from(&self, source: impl Into<S>) {
        let mut place = self.place.lock();
        let source = source.into();
        if place.source != source {
            let crowd = Arc::clone(&place.crowd);
            self.move_to(&mut place, &crowd, source);
        }
    }

    /// Leaves its crowd for `crowd`, where others are like it. Too late if it has been sent away.
    pub fn join(&self, crowd: &Arc<Crowd<S>>) {
        let mut place = self.place.lock();
        if !Arc::ptr_eq(&place.crowd, crowd) {
            let source = place.source.clone();
            self.move_to(&mut place, crowd, source);
        }
    }

    /// Whether it counts, or counted last, in `crowd`.
    pub(crate) fn is_in(&self, crowd: &Arc<Crowd<S>>) -> bool {
        Arc::ptr_eq(&self.place.lock().crowd, crowd)
    }

    fn move_to(&self, place: &mut Place<S>, crowd: &Arc<Crowd<S>>, source: S) {
        let left = place.crowd.guests.lock().leave(&place.source, place.number);
        if left {
            *place = crowd.place(source, self.sent_away.clone());
        }
    }
}

impl<S: Source> Drop for Guest<S> {
    fn drop(&mut self) {
        let Place {
            crowd,
            source,
            number,
        } = self.place.get_mut();
        let mut guests = crowd.guests.lock();
        if !guests.leave(source, *number) {
            guests.leaving -= 1;
            crowd.left.notify_one();
        }
    }
}

impl<S: Source> fmt::Debug for Guest<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Guest")
    }
}

// === impl Guests ===

impl<S: Source> Guests<S> {
    const fn new() -> Self {
        Self {
            sources: BTreeMap::new(),
            count: 0,
            last: 0,
            leaving: 0,
        }
    }

    fn enter(&mut self, source: S, sent_away: CancellationToken) -> u64 {
        self.last += 1;
        self.count += 1;
        let guests = self.sources.entry(source).or_default();
        guests.insert(self.last, sent_away);
        self.last
    }

    /// Whether it was still there, and not told to go.
    fn leave(&mut self, source: &S, number: u64) -> bool {
        self.take(source, number).is_some()
    }

    fn take(&mut self, source: &S, number: u64) -> Option<CancellationToken> {
        let guests = self.sources.get_mut(source)?;
        let taken = guests.remove(&number)?;
        if guests.is_empty() {
            self.sources.remove(source);
        }
        self.count -= 1;
        Some(taken)
    }

    /// Tells guests to go until there are no more than `most`; gives the last one's source.
    fn make_room(&mut self, most: usize) -> Option<S> {
        let mut crowded_out = None;
        while self.count > most {
            let (source, number) = self.next_to_go()?;
            self.take(&source, number)?.cancel();
            self.leaving += 1;
            crowded_out = Some(source);
        }
        crowded_out
    }

    /// The oldest of the source with the most guests, on the site with the most; of several such sources, the oldest
    /// of all.
    fn next_to_go(&self) -> Option<(S, u64)> {
        let sources = self.sources.iter().filter_map(|(source, guests)| {
            let (oldest, _) = guests.first_key_value()?;
            Some((source, guests.len(), Reverse(*oldest)))
        });
        // Sorted, so that those of one site stand together.
        let sources: Vec<_> = sources.collect();
        let sites = sources.chunk_by(|(a, ..), (b, ..)| a.site() == b.site());
        let ranked = sites.flat_map(|site| {
            let of_site: usize = site.iter().map(|(_, guests, _)| guests).sum();
            let rank = move |&(source, guests, oldest)| (of_site, guests, oldest, source);
            site.iter().map(rank)
        });
        let (_, _, Reverse(oldest), source) = ranked.max()?;
        Some((source.clone(), oldest))
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use futures::FutureExt;

    use super::*;

    fn ip(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    async fn admit(crowd: &Arc<Crowd>, from: u8) -> Guest {
        crowd.admit(ip(from)).await
    }

    fn is_sent_away(guest: &Guest) -> bool {
        guest.sent_away().now_or_never().is_some()
    }

    #[test]
    fn contract_g4_the_source_with_the_most_guests_loses_its_oldest() {
        let mut guests = Guests::<SourceNetwork>::new();
        let mut enter = |from: u8| {
            let sent_away = CancellationToken::new();
            guests.enter(ip(from).into(), sent_away.clone());
            guests.make_room(4);
            assert!(guests.count <= 4);
            sent_away
        };
        let honest = enter(1);
        let flood: Vec<_> = (0..100).map(|_| enter(2)).collect();
        assert!(!honest.is_cancelled());
        let (gone, left) = flood.split_at(97);
        assert!(gone.iter().all(CancellationToken::is_cancelled));
        assert!(!left.iter().any(CancellationToken::is_cancelled));
        // Everybody from somewhere else, in the end: the oldest of all.
        let others: Vec<_> = (3..7).map(enter).collect();
        assert!(honest.is_cancelled());
        assert!(!others.iter().any(CancellationToken::is_cancelled));
    }

    #[test]
    fn contract_g4_many_networks_of_one_site_are_one_source() {
        let mut guests = Guests::<SourceNetwork>::new();
        let mut enter = |address: [u16; 8]| {
            let sent_away = CancellationToken::new();
            guests.enter(IpAddr::from(address).into(), sent_away.clone());
            guests.make_room(4);
            sent_away
        };
        let honest = enter([0x2001, 0xdb8, 1, 0, 0, 0, 0, 1]);
        for network in 0..100 {
            enter([0x2001, 0xdb8, 2, network, 0, 0, 0, 1]);
        }
        assert!(!honest.is_cancelled());
    }

    #[tokio::test]
    async fn contract_g4_who_has_joined_others_is_out_of_the_reach_of_strangers() {
        let strangers = Crowd::new("strangers", 2);
        let known = Crowd::new("known", 2);
        let guest = admit(&strangers, 1).await;
        guest.join(&known);
        guest.join(&known);
        let late = admit(&strangers, 1).await;
        let newcomer = admit(&strangers, 1).await;
        assert!(!is_sent_away(&guest) && is_sent_away(&late) && !is_sent_away(&newcomer));
        // Whoever has been sent away cannot change his mind.
        late.join(&known);
        assert_eq!(known.guests.lock().count, 1);
        drop((guest, late));
        assert_eq!(known.guests.lock().count, 0);
        assert_eq!(strangers.guests.lock().leaving, 0);
    }

    #[tokio::test]
    async fn contract_g4_who_comes_through_a_proxy_counts_where_he_comes_from() {
        let crowd = Crowd::new("test", 4);
        let honest = admit(&crowd, 1).await;
        honest.comes_from(ip(2));
        let flood = [
            admit(&crowd, 1).await,
            admit(&crowd, 1).await,
            admit(&crowd, 1).await,
        ];
        assert!(!is_sent_away(&honest) && is_sent_away(&flood[0]));
    }

    #[tokio::test]
    async fn who_does_not_go_holds_up_newcomers_before_files_run_out() {
        let crowd = Crowd::new("test", 16);
        let mut guests = Vec::new();
        for _ in 0..16 {
            guests.push(admit(&crowd, 1).await);
        }
        assert!(crowd.admit(ip(2)).now_or_never().is_none());
        drop(guests.remove(0));
        assert!(crowd.admit(ip(2)).now_or_never().is_some());
    }

    #[tokio::test]
    async fn places_that_nobody_needs_are_lent() {
        let spare = Arc::new(Semaphore::new(3));
        let crowd = Crowd::sharing("test", 2, &spare, 3);
        assert_eq!(crowd.most(), 3);
        let _taken = spare.try_acquire_many(2).unwrap();
        assert_eq!(crowd.most(), 2);
    }
}
