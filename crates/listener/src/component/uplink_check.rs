//! The reserved names with which an uplink asks a listener whether both belong to one cluster
//! (contract U10). Proxies and connectors of all releases pass a name on.

use crate::xmpp::{StreamCondition, StreamError};

const SUFFIX: &str = ".uplink-check.invalid";
/// The text with which a listener refuses its own cluster's check. Other releases look for it.
pub const OWN_CLUSTER_TEXT: &str = "An uplink must not connect to its own cluster";

/// The name that an uplink of `cluster` requests. `uplink` distinguishes its checks from others.
#[must_use]
pub fn uplink_check_name(cluster: u64, uplink: u64) -> String {
    format!("{uplink:x}.{cluster:x}{SUFFIX}")
}

/// The response to a header for `name`, if that is a check. `own` is this listener's cluster.
pub(super) fn respond(name: &str, own: impl FnOnce() -> Option<u64>) -> Option<StreamError> {
    let (_, cluster) = name.strip_suffix(SUFFIX)?.split_once('.')?;
    let cluster = u64::from_str_radix(cluster, 16).ok()?;
    Some(match own().map(|it| it == cluster) {
        Some(true) => StreamError::new(StreamCondition::HostUnknown, OWN_CLUSTER_TEXT),
        Some(false) => StreamError::new(StreamCondition::HostUnknown, "This is another cluster"),
        None => StreamError::new(
            StreamCondition::ResourceConstraint,
            "This node has not joined a cluster yet",
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u10_a_check_is_refused_and_the_error_tells_the_clusters_apart() {
        let name = uplink_check_name(0xab, 7);
        let error = |own| respond(&name, || own).unwrap();
        assert_eq!(error(Some(0xab)).text, OWN_CLUSTER_TEXT);
        assert_ne!(error(Some(7)).text, OWN_CLUSTER_TEXT);
        assert_eq!(error(Some(7)).condition, StreamCondition::HostUnknown);
        assert_eq!(error(None).condition, StreamCondition::ResourceConstraint);
        assert_eq!(respond("7.ab.example", || Some(0xab)), None);
    }
}
