//! A minimal in-memory router and registrar for one node.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use switchyard_listener::xml::{Framer, Limits};
use switchyard_listener::{
    Admission, Arrival, CloseReason, Component, ConflictBehaviour, ConnectionId, Delivery, Domain,
    Origin, Outbox, PushError, RegisterError, RegisterRequest, Registrar, Resumption, RouteSession,
    Router, Sender, Span, Stanza, StanzaBatch, StanzaCondition, Suspension, error_reply, jid,
};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The registered components, and records of the stanzas that reached none.
pub(crate) struct Switch {
    table: Mutex<HashMap<Domain, (ConnectionId, Arc<Outbox>)>>,
    /// Each registration takes one permit before it is confirmed, so that a test can delay it. If
    /// the semaphore is closed, the registration is refused.
    pub(crate) registrations: Semaphore,
    /// How long a sender waits for a slow receiver.
    pub(crate) push_timeout: Duration,
    /// Stanzas that could not bounce, because of their type or because the sender left.
    pub(crate) unbounced: AtomicU64,
    /// Set by tests that compare bounces with the number of written stanzas.
    pub(crate) drops_unacknowledged: AtomicBool,
    /// Whether `admit` grants resumption.
    pub(crate) resumes: AtomicBool,
    pub(crate) is_isolated: AtomicBool,
    pub(crate) arrivals: Mutex<Vec<Arrival>>,
    /// How each connection was released, by domain. `None` is `unregister`.
    pub(crate) releases: Mutex<Vec<(String, Option<Suspension>)>>,
    /// Stanzas for `held.example`, which wait until a test or `recall` takes them.
    pub(crate) held: Mutex<Vec<Delivery>>,
}

pub(crate) struct Session {
    switch: Arc<Switch>,
    sender: Arc<Sender>,
}

impl Switch {
    pub(crate) fn new() -> Self {
        Self {
            table: Mutex::default(),
            registrations: Semaphore::new(Semaphore::MAX_PERMITS),
            push_timeout: Duration::from_secs(60),
            drops_unacknowledged: AtomicBool::new(false),
            unbounced: AtomicU64::new(0),
            resumes: AtomicBool::new(true),
            is_isolated: AtomicBool::new(false),
            arrivals: Mutex::default(),
            releases: Mutex::default(),
            held: Mutex::default(),
        }
    }

    pub(crate) fn outbox(&self, domain: &str) -> Option<Arc<Outbox>> {
        let table = self.table.lock();
        table.get(domain).map(|(_, outbox)| Arc::clone(outbox))
    }

    fn take_name(&self, request: RegisterRequest) -> Result<(), RegisterError> {
        let mut table = self.table.lock();
        if let Some((_, holder)) = table.get(&request.component.domain) {
            if request.conflict == ConflictBehaviour::Disconnect {
                return Err(RegisterError::Conflict("the name is taken".to_owned()));
            }
            holder.close(CloseReason::Replaced);
        }
        let entry = (request.connection, request.outbox);
        table.insert(request.component.domain, entry);
        Ok(())
    }

    fn release(&self, component: &Component, connection: ConnectionId, why: Option<Suspension>) {
        let mut table = self.table.lock();
        if table
            .get(&component.domain)
            .is_some_and(|(holder, _)| *holder == connection)
        {
            table.remove(&component.domain);
        }
        self.releases
            .lock()
            .push((component.domain.to_string(), why));
    }

    /// Bounces every stanza of `delivery`.
    pub(crate) fn bounce(&self, delivery: &Delivery, condition: StanzaCondition) {
        let mut framer = Framer::for_stanzas(Limits::forwarded());
        let mut stanzas = Vec::new();
        framer.read_elements(&delivery.bytes, usize::MAX, &mut stanzas);
        assert_eq!(stanzas.len(), delivery.count as usize, "{delivery:?}");
        for stanza in stanzas {
            let mut reply = BytesMut::new();
            let bounced = error_reply(&delivery.bytes, &stanza, condition, None, &mut reply)
                && delivery.origin.as_ref().is_some_and(|origin| {
                    let reply = Delivery::reply(reply.freeze(), 1);
                    origin.sender.outbox.push_reply(reply).is_ok()
                });
            if !bounced {
                self.unbounced.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

impl Switch {
    async fn register(&self, request: RegisterRequest) -> Result<(), RegisterError> {
        let (component, connection) = (request.component.clone(), request.connection);
        self.take_name(request)?;
        if let Ok(permit) = self.registrations.acquire().await {
            permit.forget();
            return Ok(());
        }
        self.unregister(&component, connection).await;
        Err(RegisterError::Unavailable("no cluster quorum".to_owned()))
    }
}

impl Registrar for Switch {
    async fn admit(
        &self,
        request: RegisterRequest,
        arrival: Arrival,
    ) -> Result<Admission, RegisterError> {
        let admission = match arrival.resumption {
            Some(Resumption::Enable(_) | Resumption::Resume(_))
                if self.resumes.load(Ordering::Relaxed) =>
            {
                Admission::Resumable
            }
            _ => Admission::Plain,
        };
        self.arrivals.lock().push(arrival);
        self.register(request).await.map(|()| admission)
    }

    async fn suspend(&self, component: &Component, connection: ConnectionId, why: Suspension) {
        self.release(component, connection, Some(why));
    }

    async fn unregister(&self, component: &Component, connection: ConnectionId) {
        self.release(component, connection, None);
    }

    fn is_isolated(&self) -> bool {
        self.is_isolated.load(Ordering::Relaxed)
    }
}

/// A newtype, because the trait cannot be implemented for `Arc`, which sessions need.
pub(crate) struct SwitchRouter(pub(crate) Arc<Switch>);

impl Router for SwitchRouter {
    type Session = Session;

    fn session(&self, outbox: Arc<Outbox>) -> Session {
        Session {
            switch: Arc::clone(&self.0),
            sender: Sender::new(outbox),
        }
    }

    fn unacknowledged(&self, delivery: Delivery) {
        if !self.0.drops_unacknowledged.load(Ordering::Relaxed) {
            self.0
                .bounce(&delivery, StanzaCondition::RemoteServerTimeout);
        }
    }

    fn undelivered_from(&self, _: &Outbox, deliveries: Vec<Delivery>) {
        for delivery in deliveries {
            self.0
                .bounce(&delivery, StanzaCondition::RemoteServerTimeout);
        }
    }
}

impl RouteSession for Session {
    async fn route(&mut self, batch: StanzaBatch<'_>) {
        let mut stanzas = batch.stanzas;
        while let Some((first, _)) = stanzas.split_first() {
            let to = destination(&batch, first);
            // A run consists of adjacent stanzas with the same destination.
            let run = stanzas
                .windows(2)
                .take_while(|pair| {
                    pair[0].span.end == pair[1].span.start && destination(&batch, &pair[1]) == to
                })
                .count()
                + 1;
            let span = Span {
                start: first.span.start,
                end: stanzas[run - 1].span.end,
            };
            let delivery = Delivery {
                bytes: batch.bytes.slice(span.start as usize..span.end as usize),
                count: run as u32,
                origin: Some(Origin {
                    sender: Arc::clone(&self.sender),
                    number: 0,
                }),
                receipt: None,
                since: switchyard_listener::Timestamp::now(),
                is_direct_reply: false,
            };
            self.deliver(&to, delivery).await;
            stanzas = &stanzas[run..];
        }
    }

    fn checkpoint(&mut self) -> Weak<Sender> {
        let next = Sender::new(Arc::clone(&self.sender.outbox));
        Arc::downgrade(&std::mem::replace(&mut self.sender, next))
    }

    fn bounce_uncertain(&mut self, batch: StanzaBatch<'_>) {
        for stanza in batch.stanzas {
            let bytes = batch.bytes.slice_ref(stanza.span.of(batch.bytes));
            let mut delivery = Delivery::reply(bytes, 1);
            delivery.origin = Some(Origin {
                sender: Arc::clone(&self.sender),
                number: 0,
            });
            self.switch
                .bounce(&delivery, StanzaCondition::RemoteServerTimeout);
        }
    }

    async fn recall(&mut self) -> Vec<Delivery> {
        let mut recalled = std::mem::take(&mut *self.switch.held.lock());
        // Their checkpoints end while the stream is still open.
        recalled.iter_mut().for_each(|it| it.origin = None);
        tokio::time::sleep(Duration::from_millis(50)).await;
        recalled
    }

    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send> {
        Some(self.sender.until_answered())
    }
}

impl Session {
    async fn deliver(&self, to: &Domain, mut delivery: Delivery) {
        if to.as_str() == "held.example" {
            return self.switch.held.lock().push(delivery);
        }
        let Some(outbox) = self.switch.outbox(to.as_str()) else {
            let condition = StanzaCondition::RemoteServerNotFound;
            return self.switch.bounce(&delivery, condition);
        };
        let condition = loop {
            delivery = match outbox.push(delivery) {
                Ok(()) => return,
                Err(PushError::Closed(delivery)) => {
                    return self
                        .switch
                        .bounce(&delivery, StanzaCondition::RemoteServerTimeout);
                }
                Err(PushError::Full(delivery)) => delivery,
            };
            if timeout(
                self.switch.push_timeout,
                outbox.wait_for_room(delivery.bytes.len()),
            )
            .await
            .is_err()
            {
                break StanzaCondition::ResourceConstraint;
            }
        };
        self.switch.bounce(&delivery, condition);
    }
}

fn destination(batch: &StanzaBatch<'_>, stanza: &Stanza) -> Domain {
    let to = stanza.to.expect("only stanzas with `to` are routed");
    jid::prepared_domain(to.of(batch.bytes)).expect("only valid addresses are routed")
}
