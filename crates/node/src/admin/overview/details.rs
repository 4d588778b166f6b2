//! The title and the detail view of one connection.

use std::cmp::Reverse;

use super::column::{Column, duration};
use crate::admin::traffic::proto::Connection;
use crate::admin::traffic::{Role, RowKind, reason_label};
use crate::units::{bytes, count};

/// A display name that also conveys the connection's kind.
pub(crate) fn title(connection: &Connection) -> String {
    let name = &connection.name;
    match connection.kind() {
        RowKind::Component | RowKind::Domain => name.clone(),
        RowKind::Uplink => format!("{} via {name}", connection.own),
        RowKind::S2sIn => format!("from {name}"),
        RowKind::S2sOut => format!("to {name}"),
        _ => format!("{} to {name}", connection.kind),
    }
}

/// A key that identifies the connection across snapshots.
pub(crate) fn identity(it: &Connection) -> String {
    // Awaited instances have no address that tells them apart.
    let awaited = if it.role() == Role::Awaited {
        &*it.instance
    } else {
        ""
    };
    [&*it.kind, &it.name, &it.node, &it.own, &it.address, awaited].join(" ")
}

/// Returns everything known about a connection, as pairs of label and text.
pub(crate) fn details(it: &Connection) -> Vec<(&'static str, String)> {
    let state = match (Column::State.text(it), it.why.as_str()) {
        (state, "") => state,
        (state, why) => format!("{state}: {why}"),
    };
    let (senders, own_time) = (duration(it.senders_held_ms), duration(it.held_ms));
    vec![
        ("state", state),
        ("connection", describe_connection(it)),
        (
            "in",
            throughput(
                it.stanzas_in_rate,
                it.bytes_in_rate,
                it.stanzas_in,
                it.bytes_in,
            ),
        ),
        (
            "out",
            throughput(
                it.stanzas_out_rate,
                it.bytes_out_rate,
                it.stanzas_out,
                it.bytes_out,
            ),
        ),
        ("waiting", waiting(it)),
        (
            "blocked",
            format!("its senders for {senders} in all, itself for {own_time}"),
        ),
        ("refused", reasons("from it", &it.refused)),
        ("bounced", reasons("for it", &it.bounced)),
    ]
}

fn describe_connection(it: &Connection) -> String {
    let mut parts = vec![match it.role() {
        Role::Awaited => format!("last on {}", it.node),
        _ => format!("{} on {}", it.kind, it.node),
    }];
    if !it.instance.is_empty() {
        parts.push(format!(
            "instance {} ({}, balance {})",
            it.instance, it.role, it.policy
        ));
    }
    match it.resumptions {
        0 => {}
        1 => parts.push("resumed once".to_owned()),
        times => parts.push(format!("resumed {times} times")),
    }
    if !it.own.is_empty() {
        parts.push(format!("as {}", it.own));
    }
    if !it.address.is_empty() {
        parts.push(it.address.clone());
    }
    let age = duration(it.connected_ms);
    parts.push(match (it.connected_ms, it.tls.as_str()) {
        (0, _) => "not connected".to_owned(),
        (_, "") => format!("no TLS, connected for {age}"),
        (_, version) => format!("TLS {version}, connected for {age}"),
    });
    parts.join(", ")
}

fn throughput(stanza_rate: f64, byte_rate: f64, stanzas: u64, size: u64) -> String {
    let (stanza_rate, byte_rate) = (count(stanza_rate), bytes(byte_rate as u64));
    format!(
        "{stanza_rate} stanzas/s, {byte_rate}/s; in all {stanzas} stanzas, {}",
        bytes(size)
    )
}

fn waiting(it: &Connection) -> String {
    if it.waiting_bytes == 0 {
        return "nothing".to_owned();
    }
    let (size, oldest) = (bytes(it.waiting_bytes), duration(it.oldest_ms));
    format!(
        "{} stanzas, {size}, the oldest for {oldest}",
        it.waiting_stanzas
    )
}

fn reasons<'a>(direction: &str, counts: impl IntoIterator<Item = (&'a String, &'a u64)>) -> String {
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(reason, count)| (Reverse(**count), *reason));
    let counts: Vec<_> = counts
        .iter()
        .map(|(reason, count)| format!("{count} {}", reason_label(reason)))
        .collect();
    match counts.is_empty() {
        true => format!("nothing {direction}"),
        false => format!("{direction}: {}", counts.join(", ")),
    }
}
