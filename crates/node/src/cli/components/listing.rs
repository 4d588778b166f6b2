//! The text output of `switchyard components`.

use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_listener::system::HashMap;
use switchyard_registry::registry_api::Component;

use crate::admin::traffic::proto::Connection;
use crate::admin::traffic::{Role, RowKind, RowState, is_default_policy, reason_label};
use crate::cli::api_client::ComponentListing;
use crate::cli::output::TextTable;
use crate::units::{bytes, count, duration};

/// The maximum number of connections whose problems are explained.
const MAX_EXPLAINED: usize = 10;

/// Finds the connection of a listed component.
fn connection_of<'a>(
    connections: &'a [Connection],
) -> impl Fn(&'a Component) -> Option<&'a Connection> {
    let known = connections
        .iter()
        .filter(|it| it.kind() == RowKind::Component);
    let known: HashMap<_, _> = known
        .map(|it| ((&it.name, &it.node, &*it.instance), it))
        .collect();
    move |component| {
        known
            .get(&(&component.domain, &component.node, &*component.instance))
            .copied()
    }
}

/// One row per connected component, then their count. Statistics that a node did not report are
/// shown as `?`.
pub(super) fn table(listing: &ComponentListing, connections: &[Connection]) -> String {
    let connection_of = connection_of(connections);
    let mut table = TextTable::new([
        "DOMAIN", "NODE", "STATE", "UP", "IN/S", "OUT/S", "WAITING", "ERRORS", "KIND",
    ]);
    for component in &listing.components {
        let connection = connection_of(component);
        let cell = |of: fn(&Connection) -> String| connection.map_or_else(|| "?".to_owned(), of);
        table.push([
            component.domain.clone(),
            component.node.clone(),
            cell(|it| it.state.clone()),
            cell(|it| time(it.connected_ms)),
            cell(|it| count(it.stanzas_in_rate)),
            cell(|it| count(it.stanzas_out_rate)),
            cell(|it| bytes(it.waiting_bytes)),
            cell(|it| count(it.refused.values().chain(it.bounced.values()).sum::<u64>() as f64)),
            kind(component),
        ]);
    }
    let count = match listing.components.len() {
        1 => "1 component".to_owned(),
        count => format!("{count} components"),
    };
    format!("{table}{count} (revision {})\n", listing.revision)
}

/// The instances that are replicated, awaited or have resumed, or all of them if `is_detailed`.
pub(super) fn instances(
    listing: &ComponentListing,
    connections: &[Connection],
    is_detailed: bool,
) -> String {
    let mut all: Vec<_> = listing.components.iter().chain(&listing.awaited).collect();
    all.sort_by_key(|it| &it.domain);
    let has_moved =
        |it: &Component| Role::from_api(&it.role) == Role::Awaited || it.resumptions > 0;
    let mut shown = Vec::new();
    for copies in all.chunk_by(|a, b| a.domain == b.domain) {
        shown.extend(copies.iter().copied().filter(|it| {
            !it.instance.is_empty()
                && (is_detailed
                    || copies.len() > 1
                    || !is_default_policy(&it.policy)
                    || has_moved(it))
        }));
    }
    if shown.is_empty() {
        return String::new();
    }
    let connection_of = connection_of(connections);
    let cells = |it| {
        let address = connection_of(it).map(|it| &*it.address);
        let is_awaited = Role::from_api(&it.role) == Role::Awaited;
        let address = address.unwrap_or(if is_awaited { "-" } else { "?" });
        [&*it.domain, &it.instance, &it.policy, &it.role, address].map(str::to_owned)
    };
    if !shown.iter().copied().any(has_moved) {
        let mut table = TextTable::new(["DOMAIN", "INSTANCE", "POLICY", "ROLE", "ADDRESS"]);
        shown.into_iter().for_each(|it| table.push(cells(it)));
        return format!("\n{table}");
    }
    // The id names only the first node of an instance.
    let mut table = TextTable::new([
        "DOMAIN", "INSTANCE", "POLICY", "ROLE", "ADDRESS", "NODE", "RESUMED",
    ]);
    for it in shown {
        let [domain, instance, policy, role, address] = cells(it);
        table.push([
            domain,
            instance,
            policy,
            role,
            address,
            it.node.clone(),
            it.resumptions.to_string(),
        ]);
    }
    format!("\n{table}")
}

fn kind(component: &Component) -> String {
    let kinds = [
        (component.is_subdomain, "subdomain"),
        (component.hidden, "hidden"),
        (component.exclusive, "exclusive"),
    ];
    let kinds = kinds.into_iter().filter(|(holds, _)| *holds);
    kinds.map(|(_, kind)| kind).collect::<Vec<_>>().join(", ")
}

/// Explains each connection that has a problem, the worst first. Empty if there is none.
pub(super) fn problems(connections: &[Connection]) -> String {
    let mut with_problems = connections.iter().filter(|it| !it.why.is_empty());
    let text: String = with_problems
        .by_ref()
        .take(MAX_EXPLAINED)
        .map(describe_state)
        .collect();
    match with_problems.count() {
        0 => text,
        more => format!("{text}\nand {more} more: see \"switchyard top\"\n"),
    }
}

fn describe_state(it: &Connection) -> String {
    let Connection {
        name,
        node,
        state,
        address,
        ..
    } = it;
    let heading = match (it.kind(), it.state_ms) {
        (RowKind::Domain, _) if it.state() == RowState::Awaited => format!(
            "{name}: instance {} is awaited, last on {node}",
            it.instance
        ),
        (RowKind::Connector, _) => format!("{name}: the connector at {address} is {state}"),
        (RowKind::Domain, _) => format!("{name}: no connection is known"),
        (_, 0) => format!("{name} on {node}, from {address}: {state}"),
        (_, since) => format!(
            "{name} on {node}, from {address}: {state} for {}",
            time(since)
        ),
    };
    let why: String = it
        .why
        .split_terminator("; ")
        .map(|why| format!("  {why}\n"))
        .collect();
    format!("\n{heading}\n{why}")
}

/// The state and all statistics of one connection.
pub(super) fn details(it: &Connection) -> String {
    if it.kind() == RowKind::Connector {
        return describe_state(it);
    }
    let tls = match &*it.tls {
        "" => "without TLS".to_owned(),
        version => format!("with TLS {version}"),
    };
    let amount = |stanzas, size| format!("{stanzas} stanzas, {}", bytes(size));
    let of_connection = [
        ("connected", format!("for {}, {tls}", time(it.connected_ms))),
        ("in", amount(it.stanzas_in, it.bytes_in)),
        ("out", amount(it.stanzas_out, it.bytes_out)),
        ("its senders blocked", time(it.senders_held_ms)),
        ("blocked itself", time(it.held_ms)),
        ("from it, refused", reasons(&it.refused)),
    ];
    let of_domain = [
        ("for it, bounced", reasons(&it.bounced)),
        ("waiting", amount(it.waiting_stanzas, it.waiting_bytes)),
    ];
    let lines = of_connection
        .into_iter()
        .filter(|_| it.kind() != RowKind::Domain)
        .chain(of_domain);
    describe_state(it)
        + &lines
            .map(|(what, value)| format!("    {what:<21}{value}\n"))
            .collect::<String>()
}

fn reasons(counts: &BTreeMap<String, u64>) -> String {
    let each: Vec<_> = counts
        .iter()
        .map(|(reason, count)| format!("{count} {}", reason_label(reason)))
        .collect();
    if each.is_empty() {
        "none".to_owned()
    } else {
        each.join(", ")
    }
}

fn time(millis: u64) -> String {
    duration(Duration::from_millis(millis))
}
