//! Components for people.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use switchyard_registry::registry_api::Component;

use crate::admin::traffic::proto::Connection;
use crate::cli::api_client::Listing;
use crate::cli::table::Table;
use crate::units::{bytes, count, duration};

/// So many that are in trouble are explained.
const EXPLAINED: usize = 10;

/// A row for each component, and how many there are. Figures that its node has not told are question marks.
/// A second table lists the instances of replicated components, or all instances if `is_detailed`.
pub(super) fn table(listing: &Listing, connections: &[Connection], is_detailed: bool) -> String {
    let known = connections.iter().filter(|it| it.kind == "component");
    let known: HashMap<_, _> = known
        .map(|it| ((&it.name, &it.node, &*it.instance), it))
        .collect();
    let mut table = Table::new([
        "DOMAIN", "NODE", "STATE", "UP", "IN/S", "OUT/S", "WAITING", "ERRORS", "KIND",
    ]);
    let mut instances = None;
    for (component, copies) in listing
        .components
        .chunk_by(|a, b| a.domain == b.domain)
        .flat_map(|all| all.iter().map(|it| (it, all.len())))
    {
        // Older releases report no instance id.
        let mut ids = [&*component.instance, ""].into_iter();
        let connection = ids
            .find_map(|id| known.get(&(&component.domain, &component.node, id)))
            .copied();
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
        if !component.instance.is_empty()
            && (is_detailed || copies > 1 || component.policy != "local")
        {
            let Component {
                domain,
                instance,
                policy,
                role,
                ..
            } = component.clone();
            instances
                .get_or_insert_with(|| {
                    Table::new(["DOMAIN", "INSTANCE", "POLICY", "ROLE", "ADDRESS"])
                })
                .push([
                    domain,
                    instance,
                    policy,
                    role,
                    cell(|it| it.address.clone()),
                ]);
        }
    }
    let instances = instances.map(|it| format!("\n{it}")).unwrap_or_default();
    let count = match listing.components.len() {
        1 => "1 component".to_owned(),
        count => format!("{count} components"),
    };
    format!(
        "{table}{count} (revision {})\n{instances}",
        listing.revision
    )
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

/// What is wrong with whom, the worst first; nothing if all is well.
pub(super) fn troubles(connections: &[Connection]) -> String {
    let mut troubled = connections.iter().filter(|it| !it.why.is_empty());
    let said: String = troubled.by_ref().take(EXPLAINED).map(verdict).collect();
    match troubled.count() {
        0 => said,
        more => format!("{said}\nand {more} more: see \"switchyard top\"\n"),
    }
}

fn verdict(it: &Connection) -> String {
    let Connection {
        name,
        node,
        state,
        address,
        ..
    } = it;
    let heading = match (&*it.kind, it.state_ms) {
        ("domain", _) => format!("{name}: no connection is known"),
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

/// All that is known of one.
pub(super) fn details(it: &Connection) -> String {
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
        .filter(|_| it.kind != "domain")
        .chain(of_domain);
    verdict(it)
        + &lines
            .map(|(what, value)| format!("    {what:<21}{value}\n"))
            .collect::<String>()
}

fn reasons(counts: &BTreeMap<String, u64>) -> String {
    let each: Vec<_> = counts
        .iter()
        .map(|(reason, count)| format!("{count} {reason}"))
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
