//! Tells from a node's behaviour whether the new value of a key is in force.

use std::io::{Read, Write};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use switchyard_tests::os::{TcpStream, thread};
use switchyard_tests::{Component, SECRET, SERVED_HOST, TIMEOUT, eventually, http};

use super::trial::{QUIET, REMOTE, Trial, is_closed_with, next};

const MUC: &str = "http://jabber.org/protocol/muc";

/// A component on a listener that no case changes.
fn peer_of(trial: &Trial, subject: &Component) -> Result<Component> {
    trial.node().connect(&format!("peer.{}", subject.domain()))
}

fn message(from: &Component, to: &Component, bytes: usize) -> String {
    let (from, to, body) = (from.domain(), to.domain(), "x".repeat(bytes));
    format!("<message from='{from}' to='{to}'><body>{body}</body></message>")
}

fn gets_bounce(sender: &mut Component, condition: &str) -> Result<bool> {
    let stanza = next(sender)?.unwrap_or_default();
    Ok(stanza
        .stanza_error()
        .is_some_and(|error| error.0 == condition))
}

/// The row of `subject` in the list of components, or null.
fn row(trial: &Trial, subject: &Component) -> Result<Value> {
    let arguments = ["components", "--domain", subject.domain()];
    Ok(trial.node().query(&arguments)?["components"][0].clone())
}

fn metric(trial: &Trial, name: &str) -> Result<Option<f64>> {
    let (_, page) = http::get(trial.node().config().http, "/metrics")?;
    let start = format!("switchyard_{name} ");
    let value = page.lines().find_map(|line| line.strip_prefix(&start));
    Ok(value.map(str::parse).transpose()?)
}

// === a connected component ===

pub(super) fn is_hidden(trial: &Trial, subject: Component) -> Result<bool> {
    Ok(row(trial, &subject)?["hidden"] == true)
}

pub(super) fn is_exclusive(trial: &Trial, subject: Component) -> Result<bool> {
    Ok(row(trial, &subject)?["exclusive"] == true)
}

pub(super) fn is_hashed(trial: &Trial, subject: Component) -> Result<bool> {
    Ok(row(trial, &subject)?["policy"] == "sender")
}

pub(super) fn expects_two_copies(trial: &Trial, subject: Component) -> Result<bool> {
    let output = trial.node().switchyard(&["status", "--json"])?;
    let status: Value = serde_json::from_str(&output.stdout)?;
    let mut rows = status["domains"].as_array().into_iter().flatten();
    let row = rows.find(|row| row["domain"] == subject.domain());
    Ok(row.context("status lacks the domain")?["copies"] == 2)
}

pub(super) fn is_denied(trial: &Trial, subject: Component) -> Result<bool> {
    let mut peer = peer_of(trial, &subject)?;
    peer.send_message(subject.domain(), "hello")?;
    gets_bounce(&mut peer, "not-allowed")
}

pub(super) fn is_strict(trial: &Trial, subject: Component) -> Result<bool> {
    let mut peer = peer_of(trial, &subject)?;
    peer.send_message(&format!("🌻@{}", subject.domain()), "hello")?;
    gets_bounce(&mut peer, "bad-request")
}

pub(super) fn is_internal(_: &Trial, mut subject: Component) -> Result<bool> {
    subject.send_message(REMOTE, "hello")?;
    gets_bounce(&mut subject, "not-allowed")
}

pub(super) fn has_no_hold(trial: &Trial, subject: Component) -> Result<bool> {
    let mut peer = peer_of(trial, &subject)?;
    let stanza = message(&peer, &subject, 1);
    subject.close_and_receive_rest()?;
    peer.send(&stanza)?;
    gets_bounce(&mut peer, "remote-server-timeout")
}

pub(super) fn may_forge(trial: &Trial, mut subject: Component) -> Result<bool> {
    let mut peer = peer_of(trial, &subject)?;
    subject.send(&message(&peer, &peer, 1))?;
    Ok(next(&mut peer)?.is_some())
}

pub(super) fn reaches_server(trial: &Trial, mut subject: Component) -> Result<bool> {
    subject.send_message("user@host.example", "hello")?;
    Ok(trial.server.receive_within(QUIET).is_some())
}

pub(super) fn has_low_limit(_: &Trial, mut subject: Component) -> Result<bool> {
    subject.send(&message(&subject, &subject, 20_000))?;
    is_closed_with(&mut subject, "policy-violation")
}

pub(super) fn is_shaped(_: &Trial, mut subject: Component) -> Result<bool> {
    // A read that began before the reload takes the first message at once.
    for _ in 0..2 {
        subject.send(&message(&subject, &subject, 10_000))?;
        if next(&mut subject)?.is_none() {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn gets_keepalives(_: &Trial, mut subject: Component) -> Result<bool> {
    // Only a component that was sent a stanza gets them.
    subject.send(&message(&subject, &subject, 1))?;
    subject.receive()?;
    Ok(first_byte(&subject.into_socket())?.is_some_and(|byte| byte.is_ascii_whitespace()))
}

fn first_byte(mut socket: &TcpStream) -> Result<Option<u8>> {
    socket.set_read_timeout(Some(QUIET))?;
    let mut byte = [0];
    Ok(socket.read_exact(&mut byte).ok().map(|()| byte[0]))
}

pub(super) fn must_read_promptly(trial: &Trial, subject: Component) -> Result<bool> {
    let mut peer = peer_of(trial, &subject)?;
    peer.send(&message(&peer, &subject, 50_000).repeat(18))?;
    thread::sleep(2 * QUIET);
    Ok(row(trial, &subject)?.is_null())
}

pub(super) fn is_found_hung(trial: &Trial, mut subject: Component) -> Result<bool> {
    // Only an instance that has replied to a ping can hang.
    next(&mut subject)?;
    thread::sleep(3 * QUIET);
    Ok(row(trial, &subject)?.is_null())
}

pub(super) fn is_found_flooding(trial: &Trial, mut subject: Component) -> Result<bool> {
    for _ in 0..40 {
        subject.send(&message(&subject, &subject, 1).repeat(2))?;
        thread::sleep(QUIET / 10);
    }
    let name = format!("component_flooding{{domain=\"{}\"}}", subject.domain());
    Ok(metric(trial, &name)? == Some(1.0))
}

pub(super) fn records_joins(trial: &Trial, mut subject: Component) -> Result<bool> {
    let (mut peer, before) = (peer_of(trial, &subject)?, metric(trial, "room_joins")?);
    let user = format!("amy@{}/r", peer.domain());
    let occupant = format!("room@{}/amy", subject.domain());
    peer.send(&format!(
        "<presence from='{user}' to='{occupant}'><x xmlns='{MUC}'/></presence>"
    ))?;
    next(&mut subject)?.context("the join has not arrived")?;
    subject.send(&format!(
        "<presence from='{occupant}' to='{user}'><x xmlns='{MUC}#user'><status code='110'/></x>\
         </presence>"
    ))?;
    peer.receive()?;
    Ok(metric(trial, "room_joins")? != before)
}

pub(super) fn forgets_joins(trial: &Trial, subject: Component) -> Result<bool> {
    Ok(!records_joins(trial, subject)?)
}

// === a component that connects ===

pub(super) fn kicks(trial: &Trial, domain: &str) -> Result<bool> {
    let (mut first, second) = (trial.connect(domain)?, trial.connect(domain));
    Ok(is_closed_with(&mut first, "conflict")? && second.is_ok())
}

pub(super) fn hurries_handshake(trial: &Trial, domain: &str) -> Result<bool> {
    let stream = Component::open(trial.address(), domain, "")?;
    thread::sleep(QUIET);
    is_closed_with(&mut stream.send_digest(SECRET)?, "connection-timeout")
}

pub(super) fn keeps_waiting(trial: &Trial, domain: &str) -> Result<bool> {
    let _first = trial.connect(domain)?;
    let mut second = TcpStream::connect(trial.address())?;
    second.write_all(b"<stream>")?;
    Ok(first_byte(&second)?.is_none())
}

// === the node ===

/// The condition of the error, if a ping for `to` gets one.
fn ping(trial: &Trial, to: &str) -> Result<Option<String>> {
    let mut sender = trial.connect("sender.test")?;
    sender.send(&format!(
        "<iq type='get' id='p' from='sender.test' to='{to}'><ping xmlns='urn:xmpp:ping'/></iq>"
    ))?;
    let response = sender.receive()?;
    sender.close()?;
    Ok(response.stanza_error().map(|error| error.0.to_owned()))
}

pub(super) fn lacks_served_host(trial: &mut Trial) -> Result<bool> {
    Ok(ping(trial, SERVED_HOST)?.is_some())
}

pub(super) fn dials_subdomains(trial: &mut Trial) -> Result<bool> {
    let condition = ping(trial, &format!("sub.{SERVED_HOST}"))?;
    Ok(condition.as_deref() == Some("remote-server-timeout"))
}

pub(super) fn logs_details(trial: &mut Trial) -> Result<bool> {
    ping(trial, SERVED_HOST)?;
    Ok(trial.node().log().contains("DEBUG"))
}

pub(super) fn logs_json(trial: &mut Trial) -> Result<bool> {
    Ok(trial.node().log().lines().any(|line| line.starts_with('{')))
}

pub(super) fn admits_alone(trial: &mut Trial) -> Result<bool> {
    trial.cluster[1].kill();
    eventually("the loss of the quorum", TIMEOUT, || {
        ensure!(http::get(trial.node().config().http, "/readyz")?.0 != 200);
        Ok(())
    })?;
    let is_admitted = trial.connect("alone.test").is_ok();
    trial.cluster.start_all()?;
    Ok(is_admitted)
}
