//! The input of an open, resumable stream (`docs/internals/resumption.md`).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strum::VariantArray;
use tokio_util::sync::CancellationToken;

use super::heartbeats::PermitSource;
use super::pings::Pings;
use crate::component::check::problem_in;
use crate::component::registrar::{Registrar, Supervision};
use crate::component::resumption::RS;
use crate::component::router::RouteSession;
use crate::outbox::{Delivery, Outbox};
use crate::wire::{AckPolicy, SM, StanzaAcks, ack_element, request_element};
use crate::xmpp::{Stanza, StanzaBatch, StanzaKind, StreamCondition, StreamError, Tree};

pub(super) const MOVE: &str = "<move xmlns='urn:switchyard:resumption:0'/>";
pub(super) const ISOLATED: &str = "<isolated xmlns='urn:switchyard:resumption:0'/>";

const WINDOW: usize = 1024 * 1024;
/// The client's acknowledgements queue behind its stanzas, so the backlog in the socket must stay
/// below the window.
pub(super) const RECEIVE_BUFFER: usize = WINDOW / 2;
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// For a client that withholds acknowledgements and sends them only on request.
const REQUEST_RETRY: Duration = Duration::from_millis(100);
const MAX_FAULT_TEXT: usize = 200;

/// The acknowledgements of a resumable stream, in both directions. An `announcement` precedes all
/// stanzas.
pub(super) fn stanza_acks(
    registrar: Arc<impl Registrar>,
    (permits, mut announcement): (Option<PermitSource>, Option<String>),
    outbox: Arc<Outbox>,
    write_timeout: Duration,
) -> StanzaAcks {
    let policy = AckPolicy {
        request: Box::new(|_| request_element()),
        window: WINDOW,
        interval: REQUEST_INTERVAL,
        retry: Some(REQUEST_RETRY),
        timeout: Some(write_timeout),
    };
    let is_due = announcement.is_some();
    let acks = StanzaAcks::mutual(policy, move |is_moving| {
        let mut out = announcement.take().unwrap_or_default();
        out.extend(permits.as_ref().map(|it| it.next(is_moving)));
        if registrar.is_isolated() {
            out.push_str(ISOLATED);
        }
        out + &outbox.take_server_news()
    });
    if is_due {
        acks.send_heartbeat();
    }
    acks
}

pub(super) struct ResumableInput {
    pub(super) acks: StanzaAcks,
    /// Stanzas that the client has sent, modulo 2³².
    received: u32,
    /// How many of the next stanzas `<uncertain/>` covers.
    pub(super) uncertain: Option<u32>,
    state: State,
    /// The component's fault that the client has reported in `<end/>`.
    pub(super) fault: Option<StreamError>,
    supervision: Option<Arc<dyn Supervision>>,
    is_draining: bool,
    /// Stops the reader.
    stop: CancellationToken,
}

/// Unless it is open, the stream's input counts only for its acknowledgements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Open,
    /// The client has sent its last stanza.
    Paused,
    /// The client has sent its last stanza, and has ended the instance.
    Left,
    /// The client may have resumed elsewhere, or may no longer send.
    Fenced,
}

impl ResumableInput {
    pub(super) fn new(
        acks: StanzaAcks,
        supervision: Option<Arc<dyn Supervision>>,
        stop: CancellationToken,
    ) -> Box<Self> {
        if let Some(supervision) = supervision.clone() {
            // A standby must not wait for the next heartbeat to learn of its promotion.
            let acks = acks.clone();
            tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
                supervision.permitted().await;
                acks.send_heartbeat();
            }));
        }
        Box::new(Self {
            acks,
            received: 0,
            uncertain: None,
            state: State::Open,
            fault: None,
            supervision,
            is_draining: false,
            stop,
        })
    }

    pub(super) fn is_paused(&self) -> bool {
        self.state == State::Paused
    }

    pub(super) fn has_left(&self) -> bool {
        self.state == State::Left
    }

    pub(super) fn fence(&mut self) {
        self.state = State::Fenced;
    }

    /// Whether `element` goes to [`Self::handle_element`] and does not count as a stanza.
    pub(super) fn claims(&self, buffer: &[u8], element: &Stanza) -> bool {
        self.state != State::Open || parse(buffer, element).is_some()
    }

    pub(super) fn note_stanza(&mut self) {
        self.received = self.received.wrapping_add(1);
        self.uncertain = self.uncertain.map(|left| left.saturating_sub(1));
    }

    /// Handles a claimed element. `session` must be flushed.
    pub(super) fn handle_element(
        &mut self,
        buffer: &[u8],
        element: &Stanza,
        outbox: &Outbox,
        pings: Option<&Pings>,
        session: &mut impl RouteSession,
    ) -> Result<(), StreamError> {
        let Some(element) = parse(buffer, element) else {
            return Ok(());
        };
        match (element.namespace(), element.name()) {
            (SM, "a") => {
                if let Some(bytes) = element.attribute("bytes").and_then(|it| it.parse().ok()) {
                    outbox.meter().line.set_reported(bytes);
                }
                if !self.acks.acknowledge_checked(number(&element, "h")?) {
                    return Err(StreamError::new(
                        StreamCondition::PolicyViolation,
                        "The h of <a/> is above the number of stanzas sent, or below an earlier h",
                    ));
                }
            }
            (RS, "responsive") => pings.map_or((), Pings::note_responsive),
            (RS, "history") => pings.map_or((), Pings::note_history),
            _ if self.state != State::Open => {}
            (SM, "r") => {
                let end = (self.received, session.next_number());
                self.acks.respond(end, session.checkpoint());
            }
            (RS, "uncertain") => self.uncertain = Some(number(&element, "count")?),
            (RS, "cause") if element.text.is_empty() => {}
            (RS, "cause") => outbox.explain(&shortened(&element.text)),
            (RS, "drain") if self.supervision.is_some() => {
                let limit = Duration::from_secs(number(&element, "seconds")?.into());
                if let Some(supervision) = self.supervision.as_ref().filter(|_| !self.is_draining) {
                    supervision.drain(limit);
                }
                self.is_draining = true;
            }
            (RS, "unfit") if self.supervision.is_some() => {
                outbox.meter().set_unfitness(problem_in(&element));
                if let Some(supervision) = &self.supervision {
                    supervision.note_command(outbox.meter().is_command_starting() == Some(true));
                }
            }
            (RS, "paused") if self.acks.has_notified() => {
                // Recalled stanzas look delivered, so only the final acknowledgement may cover
                // them.
                self.acks.cancel_responses();
                self.state = State::Paused;
                self.stop.cancel();
            }
            (RS, "end") => {
                (self.state, self.fault) = (State::Left, fault_in(&element));
                self.stop.cancel();
            }
            (_, name) => {
                let name = name.get(..64).unwrap_or("…");
                return Err(StreamError::new(
                    StreamCondition::UnsupportedStanzaType,
                    format!("<{name}/> is not expected at this point of a resumable stream"),
                ));
            }
        }
        Ok(())
    }

    /// The end of a move: the `unsent` stanzas, the final acknowledgement, and `close_frame`. A
    /// connector must not repeat the bounces of a node that `bounces_unconfirmed` stanzas.
    pub(super) fn hand_over(
        &self,
        unsent: &[Delivery],
        bounces_unconfirmed: bool,
        close_frame: &[u8],
    ) -> Bytes {
        let mut out = Vec::new();
        let count: u64 = unsent.iter().map(|it| u64::from(it.count)).sum();
        if count > 0 {
            out.extend(format!("<unsent xmlns='{RS}' count='{count}'/>").as_bytes());
        }
        for delivery in unsent {
            out.extend_from_slice(&delivery.bytes);
        }
        let ack = match bounces_unconfirmed {
            true => format!("<a xmlns='{SM}' h='{}' bounced='true'/>", self.received),
            false => ack_element(self.received),
        };
        out.extend(ack.as_bytes());
        out.extend(close_frame);
        out.into()
    }
}

/// The session of a paused stream, which gets no stanzas.
pub(super) struct NoSession;

impl RouteSession for NoSession {
    async fn route(&mut self, _: StanzaBatch<'_>) {}

    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send> {
        None::<std::future::Ready<()>>
    }
}

/// The element, if it belongs to the protocol.
fn parse(buffer: &[u8], element: &Stanza) -> Option<Tree> {
    let tree =
        (element.kind == StanzaKind::Other).then(|| Tree::read(element.span.of(buffer)))??;
    matches!(tree.namespace(), SM | RS).then_some(tree)
}

/// The stream error that the client gives its component, for this node's log and metrics.
fn fault_in(end: &Tree) -> Option<StreamError> {
    let name = end.attribute("condition")?;
    let mut conditions = StreamCondition::VARIANTS.iter().copied();
    let condition = conditions.find(|it| <&str>::from(*it) == name);
    Some(StreamError::new(
        condition.unwrap_or(StreamCondition::PolicyViolation),
        shortened(&end.text),
    ))
}

fn shortened(text: &str) -> String {
    text.chars().take(MAX_FAULT_TEXT).collect()
}

fn number(element: &Tree, attribute: &str) -> Result<u32, StreamError> {
    let number = element.attribute(attribute).and_then(|it| it.parse().ok());
    number.ok_or_else(|| {
        let name = element.name();
        let text = format!("The {attribute} of <{name}/> must be a number from 0 to 4294967295");
        StreamError::new(StreamCondition::BadFormat, text)
    })
}
