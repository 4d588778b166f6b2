//! Compares the configurations of nodes. No I/O.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use crate::Findings;
use crate::pb::peer as pb;
use crate::pb::peer::setting::Value;

/// Each node's name and report.
pub(super) type Reports<'a> = [(&'a str, &'a pb::ReportResponse)];

/// The values of one key, each with the nodes that have it.
type ValueGroups<'a> = Vec<(Value, Vec<&'a str>)>;

/// A list of more bytes than this is shown without the items that all nodes share.
const MAX_FULL_LIST_LEN: usize = 60;
/// Values are truncated to this many characters.
const MAX_VALUE_LEN: usize = 80;
/// Further nodes, names or values are only counted.
const MAX_ITEMS: usize = 3;
/// The keys that list tables, each with the start of a key that every such table has. Those keys
/// give the names, because a long list arrives only as a digest.
const TABLE_LISTS: [(&str, &str); 2] = [
    ("component", "component.balance ("),
    ("uplink", "uplink.tls ("),
];

/// Reports a problem for each key that differs. A listener that some nodes lack may be intended,
/// and is only a warning.
pub(super) fn compare(reports: &Reports<'_>) -> Findings {
    let key_check = most_common_key_check(reports);
    let has_one_version = reports
        .windows(2)
        .all(|it| it[0].1.version == it[1].1.version);
    let mut by_port = BTreeMap::new();
    let mut keys = BTreeMap::<String, ValueGroups<'_>>::new();
    let mut listeners = BTreeMap::<String, BTreeSet<&str>>::new();
    for (node, report) in reports {
        for setting in &report.settings {
            let mut key = setting.key.clone();
            if let Some(section) = section(setting) {
                let by_port = by_port.entry(section);
                let which = match by_port.or_insert_with(|| matches_by_port(reports, section)) {
                    true => format!("(port {})", setting.port),
                    false => format!("(listener {} in the file)", setting.position),
                };
                let listener = format!("{section} {which}");
                listeners.entry(listener).or_default().insert(node);
                key = format!("{key} {which}");
            }
            match &setting.value {
                Some(Value::Digest(_)) if Some(&*report.key_check) != key_check => {}
                Some(Value::DefaultText(_)) if !has_one_version => {}
                Some(Value::DefaultText(text)) => {
                    add(
                        keys.entry(key).or_default(),
                        Value::Text(text.clone()),
                        node,
                    );
                }
                Some(value) => add(keys.entry(key).or_default(), value.clone(), node),
                None => {}
            }
        }
    }
    let differing = keys.into_iter().filter(|(_, values)| values.len() > 1);
    let missing = listeners.iter().filter_map(|(listener, nodes)| {
        let all = reports.iter().map(|(node, _)| *node);
        let without: Vec<&str> = all.filter(|node| !nodes.contains(node)).collect();
        (!without.is_empty()).then(|| format!("{listener} is missing on {}", without.join(", ")))
    });
    Findings {
        problems: differing
            .map(|(key, values)| {
                let parts =
                    missing_tables(&key, &values, reports).unwrap_or_else(|| describe(values));
                format!(
                    "configuration differs in {key}: {}. Make it the same on all nodes",
                    abridge(&parts, "; ")
                )
            })
            .collect(),
        warnings: missing.collect(),
    }
}

/// A node whose table lags keys its digests with an older secret, so they are not comparable.
fn most_common_key_check<'a>(reports: &Reports<'a>) -> Option<&'a [u8]> {
    let checks = || reports.iter().map(|(_, report)| &*report.key_check);
    checks().max_by_key(|check| checks().filter(|other| other == check).count())
}

/// `listen.component` or `listen.s2s`, if the key belongs to a listener.
fn section(setting: &pb::Setting) -> Option<&str> {
    let (section, _) = setting.key.rsplit_once('.')?;
    (setting.position != 0).then_some(section)
}

/// Whether listeners can be matched across nodes by port. Nodes on one machine share no port, so
/// their listeners are matched by position.
fn matches_by_port(reports: &Reports<'_>, wanted: &str) -> bool {
    let mut common: Option<BTreeSet<u32>> = None;
    for (_, report) in reports {
        let settings = report.settings.iter();
        let settings = settings.filter(|setting| section(setting) == Some(wanted));
        let (positions, ports): (BTreeSet<u32>, BTreeSet<u32>) =
            settings.map(|it| (it.position, it.port)).unzip();
        if ports.len() < positions.len() {
            return false;
        }
        if !ports.is_empty() {
            common = Some(common.as_ref().unwrap_or(&ports) & &ports);
        }
    }
    common.is_some_and(|common| !common.is_empty())
}

fn add<'a>(values: &mut ValueGroups<'a>, value: Value, node: &'a str) {
    match values.iter_mut().find(|(known, _)| *known == value) {
        Some((_, nodes)) => nodes.push(node),
        None => values.push((value, vec![node])),
    }
}

/// Says which tables each group of nodes lacks, if `key` is one of [`TABLE_LISTS`].
fn missing_tables(
    key: &str,
    values: &ValueGroups<'_>,
    reports: &Reports<'_>,
) -> Option<Vec<String>> {
    let (_, start) = TABLE_LISTS.iter().find(|(list, _)| *list == key)?;
    let names_on = |nodes: &[&str]| -> BTreeSet<&str> {
        let report = reports.iter().find(|(node, _)| nodes.contains(node));
        let settings = report.into_iter().flat_map(|(_, report)| &report.settings);
        settings
            .filter_map(|setting| setting.key.strip_prefix(start)?.strip_suffix(')'))
            .collect()
    };
    let all: BTreeSet<_> = values
        .iter()
        .flat_map(|(_, nodes)| names_on(nodes))
        .collect();
    let parts = values.iter().filter_map(|(_, nodes)| {
        let missing = Vec::from_iter(&all - &names_on(nodes));
        let verb = if nodes.len() == 1 { "lacks" } else { "lack" };
        (!missing.is_empty()).then(|| {
            format!(
                "{} {verb} {}",
                abridge(nodes, ", "),
                abridge(&missing, ", ")
            )
        })
    });
    Some(Vec::from_iter(parts)).filter(|parts| !parts.is_empty())
}

fn abridge(items: &[impl Borrow<str>], separator: &str) -> String {
    match items.split_at(items.len().min(MAX_ITEMS)) {
        (all, []) => all.join(separator),
        (first, rest) => format!("{} and {} more", first.join(separator), rest.len()),
    }
}

/// Lists the rarest value first, because it is the likeliest mistake.
fn describe(mut values: ValueGroups<'_>) -> Vec<String> {
    values.sort_by_key(|(_, nodes)| nodes.len());
    let texts = values.iter().map(|(value, _)| match value {
        Value::Text(text) | Value::DefaultText(text) => Some(&**text),
        Value::Digest(_) => None,
    });
    let texts: Option<Vec<&str>> = texts.collect();
    let parts = values.iter().enumerate().map(|(at, (_, nodes))| {
        let value = match &texts {
            Some(texts) => shorten(texts[at], texts),
            None if at == 0 => "one value".to_owned(),
            None => "another".to_owned(),
        };
        let verb = if nodes.len() == 1 { "has" } else { "have" };
        format!("{} {verb} {value}", abridge(nodes, ", "))
    });
    parts.collect()
}

/// Shortens `text` to what distinguishes it from the rest of `all`.
fn shorten(text: &str, all: &[&str]) -> String {
    let items = |text| str::split(text, ", ").collect::<BTreeSet<&str>>();
    let lists: Vec<_> = all.iter().copied().map(items).collect();
    let is_common = |item: &str| lists.iter().all(|list| list.contains(item));
    let every = || lists.iter().flatten();
    let should_shorten = all.iter().any(|text| text.len() > MAX_FULL_LIST_LEN)
        && every().any(|item| is_common(item))
        && !every().all(|item| is_common(item));
    let own = text.split(", ").filter(|item| !is_common(item));
    let text = match abridge(&Vec::from_iter(own), ", ") {
        _ if !should_shorten => text.to_owned(),
        own if own.is_empty() => "fewer".to_owned(),
        own => format!("{own} as well"),
    };
    match text.char_indices().nth(MAX_VALUE_LEN) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeSecret, Setting};

    /// The report of a node with these ports and passwords.
    fn report(key: &[u8], listeners: &[(u16, &str)]) -> pb::ReportResponse {
        let settings = (1..).zip(listeners).filter_map(|(at, (port, password))| {
            let setting = Setting::hidden("password", password).of_listener("l", at, *port);
            setting.to_message(&NodeSecret::new(key))
        });
        pb::ReportResponse {
            settings: settings.collect(),
            key_check: key.to_vec(),
            ..pb::ReportResponse::default()
        }
    }

    #[test]
    fn contract_a6_listeners_are_compared_by_their_ports_or_else_by_their_order() {
        let usual = report(b"k", &[(1, "a"), (2, "b")]);
        let found = |odd| compare(&[("n1", &usual), ("n2", &odd), ("n3", &usual)]);
        for same in [
            report(b"k", &[(2, "b"), (1, "a")]),
            report(b"k", &[(9, "a"), (8, "b")]),
            report(b"earlier", &[(1, "a"), (2, "b")]),
        ] {
            assert_eq!(found(same), Findings::default());
        }
        let found = found(report(b"k", &[(2, "x")]));
        let expected = "configuration differs in l.password (port 2): n2 has one value; n1, n3 have another. \
                        Make it the same on all nodes";
        assert_eq!(found.problems, [expected]);
        assert_eq!(found.warnings, ["l (port 1) is missing on n2"]);
    }

    #[test]
    fn contract_a6_missing_components_are_named_however_many_there_are() {
        let declaring = |count: u32| {
            let names = Vec::from_iter((0..count).map(|number| format!("c{number}.test")));
            let balance = |name| Setting::shown(&format!("component.balance ({name})"), "standby");
            let list = Setting::shown("component", names.join(", "));
            let settings = names.iter().map(balance).chain([list]);
            pb::ReportResponse {
                settings: settings
                    .filter_map(|setting| setting.to_message(&NodeSecret::new(b"k")))
                    .collect(),
                ..pb::ReportResponse::default()
            }
        };
        for (usual, odd, expected) in [
            (1, 0, "n2 lacks c0.test"),
            (1000, 1001, "n1, n3 lack c1000.test"),
            (1000, 0, "n2 lacks c0.test, c1.test, c10.test and 997 more"),
        ] {
            let (usual, odd) = (declaring(usual), declaring(odd));
            let found = compare(&[("n1", &usual), ("n2", &odd), ("n3", &usual)]);
            let expected = format!(
                "configuration differs in component: {expected}. Make it the same on all nodes"
            );
            assert_eq!(found.problems, [expected]);
        }
    }

    #[test]
    fn contract_a6_a_changed_default_is_no_difference_between_versions() {
        let report = |version: &str, setting: Setting| pb::ReportResponse {
            version: version.to_owned(),
            settings: Vec::from_iter(setting.to_message(&NodeSecret::default())),
            ..pb::ReportResponse::default()
        };
        let default = || Setting::default_of_release("size", "500");
        let written = |size: u32| Setting::shown("size", size);
        for (new, other_version, other, differences) in [
            (default(), "old", written(262), 0),
            (default(), "new", written(500), 0),
            (default(), "new", written(262), 1),
            (written(100), "old", written(262), 1),
        ] {
            let (new, other) = (report("new", new), report(other_version, other));
            let found = compare(&[("n1", &new), ("n2", &other)]);
            assert_eq!(found.problems.len(), differences, "{new:?} {other:?}");
        }
    }

    #[test]
    fn contract_l4_digests_are_keyed_by_a_cluster_secret() {
        let settings = |key| report(key, &[(1, "a")]).settings;
        assert_ne!(settings(b"one"), settings(b"two"));
        assert_eq!(settings(b""), []);
    }

    #[test]
    fn long_lists_show_only_their_differences() {
        let long = "x".repeat(MAX_FULL_LIST_LEN);
        let (more, turned) = (format!("{long}, y"), format!("y, {long}"));
        assert_eq!(shorten(&more, &[&more, &long]), "y as well");
        assert_eq!(shorten(&long, &[&more, &long]), "fewer");
        assert_eq!(shorten(&more, &[&more, &turned]), more);
    }
}
