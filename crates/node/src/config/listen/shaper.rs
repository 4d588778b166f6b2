//! `[shaper.NAME]`: rate limits, and their resolution for a listener.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use super::access::AccessRules;
use crate::config::parser::{Section, integer, misspelling_of, string};

/// The built-in shaper name that means "unlimited".
const NO_SHAPER: &str = "none";

/// `[shaper.NAME]`: rates in bytes per second (contract L3). A shaper that no listener uses may
/// belong to another part of MongooseIM.
#[derive(Debug)]
pub(crate) struct Shapers<'a> {
    /// `None`: the shaper is invalid, and the error has been reported.
    rates: BTreeMap<&'a str, Option<NonZeroU64>>,
    rules: &'a AccessRules<'a>,
}

impl<'a> Shapers<'a> {
    /// Reads the section, if there is one.
    pub(crate) fn read(section: Option<Section<'a>>, rules: &'a AccessRules<'a>) -> Self {
        let mut rates = BTreeMap::new();
        if let Some(mut section) = section {
            for name in section.keys() {
                rates.insert(name, section.section(name).and_then(max_rate));
            }
            section.finish();
        }
        Self { rates, rules }
    }

    /// The rate limit of a listener, and a description of its source. The key names a shaper, or an
    /// access rule whose values are shapers.
    pub(crate) fn of_listener(&self, section: &mut Section<'_>) -> (Option<NonZeroU64>, String) {
        let key = section.renamed("shaper_rule", "shaper");
        let name = section.optional(key, string).unwrap_or(NO_SHAPER);
        if let Some(rate) = self.rate(name) {
            return (rate, name.to_owned());
        }
        let Some((values, has_catch_all)) = self.rules.values(name) else {
            self.report_undefined(section, key, name);
            return Default::default();
        };
        if values.iter().any(|value| self.rate(value).is_none()) {
            let message = format!(
                "every value of the rule access.{name} must be \"none\" or a name in [shaper]"
            );
            section.error_at_key(key, &message);
        }
        let limited = values
            .iter()
            .filter_map(|value| Some((self.rate(value)??, *value)));
        let Some((rate, slowest)) = limited.min() else {
            return Default::default();
        };
        if !has_catch_all || values.iter().any(|value| *value != slowest) {
            let message = format!(
                "the rule access.{name} depends on the peer, but a listener has one rate: its slowest shaper, \
                 \"{slowest}\", applies to every connection"
            );
            section.warn_at_key(key, &message);
        }
        (Some(rate), format!("{slowest} (rule {name})"))
    }

    /// `None`: undefined. `Some(None)`: unlimited.
    fn rate(&self, name: &str) -> Option<Option<NonZeroU64>> {
        if name == NO_SHAPER {
            Some(None)
        } else {
            self.rates.get(name).copied()
        }
    }

    fn report_undefined(&self, section: &Section<'_>, key: &str, name: &str) {
        let problem = "no such shaper or access rule";
        let names = self
            .rates
            .keys()
            .copied()
            .chain(self.rules.names())
            .chain([NO_SHAPER]);
        // MongooseIM before 6.4 accepted undefined shapers. These two names identify such a file.
        let is_legacy = key == "shaper_rule" || name == "s2s_shaper";
        match misspelling_of(name, 2, names.filter(|other| *other != "c2s_shaper")) {
            Some(meant) => {
                section.error_at_key(key, &format!("{problem}: did you mean \"{meant}\"?"))
            }
            None if is_legacy => {
                let message =
                    format!("{problem}: the rate is unlimited, as in MongooseIM before 6.4");
                section.warn_at_key(key, &message);
            }
            None => section.error_at_key(
                key,
                &format!("{problem}: define [shaper.{name}], or use \"none\""),
            ),
        }
    }
}

fn max_rate(mut section: Section<'_>) -> Option<NonZeroU64> {
    let rate = section.required("max_rate", integer(1..=u64::MAX));
    section.finish();
    rate.and_then(NonZeroU64::new)
}
