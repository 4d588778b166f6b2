//! One declaration per key drives parsing, reload, comparison between nodes and `check-config`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::hash::{Hash, Hasher};

use switchyard_registry::Setting;

use super::section::Section;

/// A configuration key whose value is stored in a `T`. By default a reload applies it, nodes may
/// differ in it, and `check-config` prints it if it is not the default.
pub(crate) struct ConfigKey<T> {
    name: &'static str,
    read: fn(&mut Section<'_>, &'static str, &mut T),
    /// The canonical text of the value. Nodes of two releases compare it for cluster-wide keys, so
    /// its form must not change.
    text: fn(&T) -> String,
    reload: Reload<T>,
    setting: Option<fn(&str, &str) -> Setting>,
    /// See [`Self::cluster_wide_with_default`].
    default: Option<&'static str>,
    summary: SummaryPolicy,
    unit: &'static str,
}

enum Reload<T> {
    Live,
    /// The function copies the running value into a reloaded configuration.
    Restart(fn(&mut T, &T)),
    /// The section detects changes, because they depend on files or the environment.
    External,
}

enum SummaryPolicy {
    Always,
    UnlessDefault,
    Never,
}

/// The keys of one section, in groups that sections can share.
pub(crate) struct KeyTable<T: 'static>(pub(crate) &'static [&'static [ConfigKey<T>]]);

/// Declares a key stored in one field: name, field, parser and, if not `Display`, the function that
/// formats it. The calling module names the struct `KeyTarget`.
macro_rules! key {
    ($name:literal, $($field:ident).+, $parse:expr) => {
        key!($name, $($field).+, $parse, |value| format!("{value}"))
    };
    ($name:literal, $($field:ident).+, $parse:expr, $text:expr) => {
        ConfigKey::<KeyTarget>::new(
            $name,
            |section, name, target| section.assign(name, &mut target.$($field).+, $parse),
            |target| $text(target.$($field).+),
        )
    };
}
pub(crate) use key;

impl<T> ConfigKey<T> {
    pub(crate) const fn new(
        name: &'static str,
        read: fn(&mut Section<'_>, &'static str, &mut T),
        text: fn(&T) -> String,
    ) -> Self {
        Self {
            name,
            read,
            text,
            reload: Reload::Live,
            setting: None,
            default: None,
            summary: SummaryPolicy::UnlessDefault,
            unit: "",
        }
    }

    /// A key that refers to other sections or to files. Its section resolves and prints it.
    pub(crate) const fn resolved(name: &'static str, text: fn(&T) -> String) -> Self {
        Self {
            summary: SummaryPolicy::Never,
            ..Self::new(name, |_, _, _| {}, text)
        }
    }

    /// All nodes must have the same value.
    pub(crate) const fn cluster_wide(self) -> Self {
        Self {
            setting: Some(|key, text| Setting::shown(key, text)),
            ..self
        }
    }

    /// Like [`Self::cluster_wide`], but the text `default` is not compared with the values of
    /// another release, which may have another default.
    pub(crate) const fn cluster_wide_with_default(self, default: &'static str) -> Self {
        Self {
            default: Some(default),
            ..self.cluster_wide()
        }
    }

    /// All nodes must have the same value, which is compared by digest and never printed.
    pub(crate) const fn cluster_wide_secret(self) -> Self {
        Self {
            setting: Some(Setting::hidden),
            summary: SummaryPolicy::Never,
            ..self
        }
    }

    /// A change needs a restart. `keep` copies the running value.
    pub(crate) const fn needs_restart(self, keep: fn(&mut T, &T)) -> Self {
        Self {
            reload: Reload::Restart(keep),
            ..self
        }
    }

    /// The value comes from files or the environment, so the section detects changes.
    pub(crate) const fn external(self) -> Self {
        Self {
            reload: Reload::External,
            ..self
        }
    }

    /// `check-config` prints the default value too. `unit` follows a number.
    pub(crate) const fn always_shown(self, unit: &'static str) -> Self {
        Self {
            summary: SummaryPolicy::Always,
            unit,
            ..self
        }
    }

    /// `check-config` prints `unit` after a number.
    pub(crate) const fn with_unit(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }

    fn differs(&self, one: &T, other: &T) -> bool {
        (self.text)(one) != (self.text)(other)
    }
}

impl<T> KeyTable<T> {
    fn iter(&self) -> impl Iterator<Item = &'static ConfigKey<T>> {
        self.0.iter().copied().flatten()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        self.iter().map(|key| key.name)
    }

    /// Parses the keys that `section` sets. The others keep their values.
    pub(crate) fn read(&self, section: &mut Section<'_>, target: &mut T) {
        for key in self.iter() {
            (key.read)(section, key.name, target);
        }
    }

    /// The changed keys that a reload applies.
    pub(crate) fn live_changes(&self, old: &T, new: &T) -> Vec<&'static str> {
        let keys = self.iter().filter(|key| matches!(key.reload, Reload::Live));
        keys.filter(|key| key.differs(old, new))
            .map(|key| key.name)
            .collect()
    }

    /// Hashes the values that [`Self::live_changes`] compares.
    pub(crate) fn hash(&self, target: &T, digest: &mut impl Hasher) {
        for key in self.iter().filter(|key| matches!(key.reload, Reload::Live)) {
            (key.text)(target).hash(digest);
        }
    }

    /// The changed keys that need a restart, with their full names in `section`.
    pub(crate) fn pending_changes(&self, section: &str, old: &T, new: &T) -> Vec<String> {
        let keys = self
            .iter()
            .filter(|key| matches!(key.reload, Reload::Restart(_)));
        keys.filter(|key| key.differs(old, new))
            .map(|key| format!("{section}.{}", key.name))
            .collect()
    }

    /// Resets the keys that need a restart to their `running` values.
    pub(crate) fn keep_running(&self, target: &mut T, running: &T) {
        for key in self.iter() {
            if let Reload::Restart(keep) = key.reload {
                keep(target, running);
            }
        }
    }

    /// The values that nodes compare. Each name starts with `prefix`.
    pub(crate) fn settings(&self, prefix: &str, target: &T) -> Vec<Setting> {
        self.named_settings(|key| format!("{prefix}{key}"), target)
    }

    /// As [`Self::settings`], with the names that `name` gives.
    pub(crate) fn named_settings(&self, name: impl Fn(&str) -> String, target: &T) -> Vec<Setting> {
        let setting = |key: &ConfigKey<T>| {
            let (setting, name, text) = (key.setting?, name(key.name), (key.text)(target));
            Some(match key.default == Some(&text) {
                true => Setting::default_of_release(&name, &text),
                false => setting(&name, &text),
            })
        };
        self.iter().filter_map(setting).collect()
    }

    /// The names and values that `check-config` prints.
    pub(crate) fn summary(&self, target: &T, default: &T) -> Vec<(&'static str, String)> {
        let shown = self.iter().filter(|key| match key.summary {
            SummaryPolicy::Always => true,
            SummaryPolicy::UnlessDefault => key.differs(target, default),
            SummaryPolicy::Never => false,
        });
        let line = |key: &ConfigKey<T>| {
            let text = (key.text)(target);
            let unit = if text == "infinity" { "" } else { key.unit };
            (key.name, text + unit)
        };
        shown.map(line).collect()
    }
}

/// The canonical text of unordered items.
pub(crate) fn set(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: BTreeSet<_> = items.into_iter().map(|item| item.to_string()).collect();
    list(items)
}

/// The canonical text of ordered items.
pub(crate) fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() {
        "none".to_owned()
    } else {
        items.join(", ")
    }
}
