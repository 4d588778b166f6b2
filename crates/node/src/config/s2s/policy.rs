use strum::{EnumString, VariantNames};

use crate::config::reading::{Section, domain, one_of};
use crate::federation::Policy;

#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
enum Access {
    Allow,
    Deny,
}

/// Reads `default_policy` and `host_policy` over the `inherited` policy.
///
/// MongooseIM up to 5.0 merges a host's section with the global one, and later versions replace it. A file does not
/// state its version, so a remote domain is allowed only if both readings allow it.
pub(super) fn read(section: &mut Section<'_>, inherited: &Policy) -> Policy {
    let default = section.optional("default_policy", one_of::<Access>);
    let mut policy = Policy {
        denies: default.map_or(inherited.denies, |default| default == Access::Deny),
        hosts: inherited.hosts.clone(),
        ..Policy::default()
    };
    if default == Some(Access::Deny) {
        policy.hosts.clear();
    }
    for mut entry in section.sections("host_policy") {
        let host = entry.required("host", domain);
        let access = entry.required("policy", one_of::<Access>);
        entry.finish();
        if let (Some(host), Some(access)) = (host, access) {
            policy.hosts.insert(host, access == Access::Allow);
        }
    }
    policy
}
