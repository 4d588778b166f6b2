//! The start of a resumable stream (`docs/reference/resumption.md`).

use std::borrow::Cow;

use memchr::memmem;
use quick_xml::events::Event;

use super::Stream;
use crate::component::registrar::RegisterError;
use crate::component::resumption::{Admission, Arrival, RS, ResumeToken, Resumption};
use crate::wire::SM;
use crate::xmpp::{Farewell, StreamCondition, StreamError, Tree};

/// What a client sent before its handshake.
#[derive(Debug)]
pub(crate) enum Request {
    Enable,
    /// `<enable/>` without `resume='true'`, which is not supported.
    AcksOnly,
    /// `None` if the token is malformed.
    Resume(Option<ResumeToken>),
    Release(Option<ResumeToken>),
}

impl Request {
    pub(crate) const fn is_resume(&self) -> bool {
        matches!(self, Self::Resume(_))
    }
}

impl Stream {
    /// Looks for `resumption='1'` in the bytes of the client's header. Must precede [`Self::header`].
    pub(crate) fn note_header(&mut self, header: &[u8]) {
        let has = |name| std::str::from_utf8(header).is_ok_and(|it| has_flag(it, name));
        self.knows_resumption = memmem::find(header, b"resumption").is_some() && has("resumption");
        self.runs_command = self.knows_resumption && has("command");
    }

    /// See [`Arrival::runs_command`].
    pub(crate) const fn runs_command(&self) -> bool {
        self.runs_command
    }

    /// The request in the first element, if it is one.
    pub(crate) fn resumption_request(&self, element: &[u8]) -> Option<Request> {
        let element = self.knows_resumption.then(|| Tree::read(element))??;
        match (element.namespace(), element.name()) {
            (SM, "enable") => Some(match element.attribute("resume") {
                Some("true" | "1") => Request::Enable,
                _ => Request::AcksOnly,
            }),
            (SM, "resume") => Some(Request::Resume(
                element.attribute("previd").and_then(ResumeToken::from_hex),
            )),
            (RS, "release") => Some(Request::Release(
                element.attribute("previd").and_then(ResumeToken::from_hex),
            )),
            _ => None,
        }
    }

    /// What to ask the registrar for, once the client is authenticated.
    pub(crate) fn resumption(
        &mut self,
        request: Option<&Request>,
    ) -> Result<Option<Resumption>, Farewell> {
        let (condition, text) = match request {
            None | Some(Request::AcksOnly) => return Ok(None),
            Some(Request::Resume(Some(token))) => {
                return Ok(Some(Resumption::Resume(token.clone())));
            }
            Some(Request::Release(Some(token))) => {
                return Ok(Some(Resumption::Release(token.clone())));
            }
            Some(Request::Release(None)) => (
                StreamCondition::Conflict,
                "The previd of <release/> must be a token of 64 hexadecimal digits",
            ),
            Some(Request::Resume(None)) => (
                StreamCondition::Conflict,
                "The previd of <resume/> must be a token of 64 hexadecimal digits",
            ),
            Some(Request::Enable) => match ResumeToken::random() {
                Ok(token) => return Ok(Some(Resumption::Enable(token))),
                Err(_) => (
                    StreamCondition::InternalServerError,
                    "No random numbers for a resumption token",
                ),
            },
        };
        Err(self.fail(StreamError::new(condition, text)))
    }

    /// Like [`Self::registered`], with the response to `request`.
    pub(crate) fn admitted(
        &mut self,
        outcome: Result<Admission, RegisterError>,
        request: Option<&Request>,
        arrival: &Arrival,
    ) -> Result<(Admission, Cow<'static, [u8]>), Farewell> {
        if outcome == Ok(Admission::UplinkDown) {
            let text = "The uplink to the XMPP server is down, and this domain requires it; please try again later";
            return Err(self.fail(StreamError::new(StreamCondition::PolicyViolation, text)));
        }
        if outcome == Ok(Admission::Released) {
            let mut farewell = self.end();
            let released = format!("<released xmlns='{RS}'/>");
            farewell.bytes = [released.as_bytes(), &farewell.bytes].concat().into();
            return Err(farewell);
        }
        let granted = arrival.resumption.as_ref();
        let granted = granted.filter(|_| outcome == Ok(Admission::Resumable));
        let outcome = match outcome {
            Ok(_) if granted.is_none() && request.is_some_and(Request::is_resume) => Err(
                RegisterError::Conflict("the instance cannot be resumed".to_owned()),
            ),
            outcome => outcome.map(drop),
        };
        let handshake = self.registered(outcome)?;
        let response = match granted {
            Some(Resumption::Enable(token)) => format!(
                "<enabled xmlns='{SM}' id='{}' resume='true' max='{}'/>",
                token.to_hex(),
                self.config.hold.as_secs()
            ),
            Some(Resumption::Resume(token)) => {
                format!("<resumed xmlns='{SM}' previd='{}' h='0'/>", token.to_hex())
            }
            _ if request.is_some() => format!("<failed xmlns='{SM}'/>"),
            _ => return Ok((Admission::Plain, handshake.into())),
        };
        let admission = granted.map_or(Admission::Plain, |_| Admission::Resumable);
        Ok((admission, [handshake, response.as_bytes()].concat().into()))
    }
}

fn has_flag(header: &str, name: &str) -> bool {
    let mut reader = quick_xml::Reader::from_str(header);
    loop {
        match reader.read_event() {
            Ok(Event::Decl(_) | Event::Text(_)) => {}
            Ok(Event::Start(tag)) => {
                let attribute = tag.try_get_attribute(name);
                return matches!(attribute, Ok(Some(it)) if it.value == "1");
            }
            _ => return false,
        }
    }
}
