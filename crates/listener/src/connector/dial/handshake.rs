//! Registers, resumes or releases an instance on an opened stream.

use std::time::Duration;

use tokio::time::Instant;

use super::opening::{AttemptError, Opened, next_element, reset, until};
use crate::client::{ClientHandshake, HandshakeReply};
use crate::component::RS;
use crate::connector::session::{Accepted, SM};
use crate::guard::Secret;
use crate::wire::Transport;

/// A node waits up to four seconds for a leader.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream that a node has accepted.
pub(in crate::connector) struct Joined {
    pub(in crate::connector) transport: Transport,
    pub(in crate::connector) accepted: Accepted,
}

/// Resumes the instance of `token`, or registers a new one.
pub(in crate::connector) async fn handshake(
    mut opened: Opened,
    secret: Secret,
    token: Option<String>,
    timeout: Duration,
) -> Result<Joined, AttemptError> {
    let deadline = Instant::now() + timeout;
    opened.conversation.set_patience(until(deadline));
    let outcome = negotiate(&mut opened, &secret, token).await;
    let conversation = opened.conversation;
    match outcome {
        Ok(token) => Ok(Joined {
            transport: conversation.transport,
            accepted: Accepted {
                framer: conversation.framer,
                input: conversation.buffer.as_slice().to_vec(),
                token,
                terms: opened.terms,
            },
        }),
        Err(AttemptError::TimedOut) => {
            reset(conversation.transport);
            Err(AttemptError::TimedOut)
        }
        Err(error) => Err(error),
    }
}

/// Removes the instance of `token`.
pub(in crate::connector) async fn release(
    mut opened: Opened,
    secret: &Secret,
    token: &str,
) -> Result<(), AttemptError> {
    let unsupported = || AttemptError::Failed("this node cannot release an instance".to_owned());
    let conversation = &mut opened.conversation;
    conversation.set_patience(until(Instant::now() + RELEASE_TIMEOUT));
    if !opened.terms.has_resumption {
        return Err(unsupported());
    }
    let handshake = opened.handshake.request(secret);
    let request = format!("<release xmlns='{RS}' previd='{token}'/>{handshake}");
    conversation.write(request.as_bytes()).await?;
    let is_released = next_element(conversation).await?.is("released", RS);
    is_released.then_some(()).ok_or_else(unsupported)
}

/// Returns the instance's token, if it has one.
async fn negotiate(
    opened: &mut Opened,
    secret: &Secret,
    token: Option<String>,
) -> Result<Option<String>, AttemptError> {
    let unexpected = || AttemptError::Failed("unexpected response to the handshake".to_owned());
    let conversation = &mut opened.conversation;
    let request = match (&token, opened.terms.has_resumption) {
        (None, false) => String::new(),
        (None, true) => format!("<enable xmlns='{SM}' resume='true'/>"),
        (Some(token), true) => format!("<resume xmlns='{SM}' previd='{token}' h='0'/>"),
        (Some(_), false) => {
            // A node that refuses the header sends its error in the same write.
            if conversation.buffer.as_slice().starts_with(b"<stream:error") {
                next_element(conversation).await?;
            }
            let cause = "this node cannot resume an instance: upgrade it";
            return Err(AttemptError::Failed(cause.to_owned()));
        }
    };
    let handshake = opened.handshake.request(secret);
    let request = format!("{request}{handshake}");
    conversation.write(request.as_bytes()).await?;
    let reply = next_element(conversation).await?;
    if ClientHandshake::classify(&reply) != HandshakeReply::Accepted {
        return Err(unexpected());
    }
    if !opened.terms.has_resumption {
        return Ok(None);
    }
    let response = next_element(conversation).await?;
    let is_token = |id: &&str| id.bytes().all(|it| it.is_ascii_alphanumeric());
    match (response.namespace(), response.name(), &token) {
        (SM, "resumed", Some(_)) => Ok(token),
        (SM, "failed", None) => Ok(None),
        (SM, "enabled", None) => {
            let id = response.attribute("id").filter(is_token);
            Ok(Some(id.ok_or_else(unexpected)?.to_owned()))
        }
        _ => Err(unexpected()),
    }
}
