//! The keys of `[[listen.component]]` that are stored in [`InstanceOptions`].

use std::time::Duration;

use switchyard_listener::{InstanceOptions, ListenerConfig};

use super::keys::{millis_text, timeout};
use crate::config::reading::{Key, Keys, Parsed, Value, boolean, key};

type Target = InstanceOptions;

pub(crate) const INSTANCE_KEYS: Keys<Target> = Keys(&[&[
    key!(
        "ping_timeout",
        ping_timeout,
        ping_timeout,
        ping_timeout_text
    )
    .cluster_wide()
    .with_unit(" ms"),
    key!("rejoin", rejoin, boolean).cluster_wide(),
]]);

fn ping_timeout(value: Value<'_>) -> Parsed<Option<Duration>> {
    timeout(value).map(|it| (it < ListenerConfig::NO_TIMEOUT).then_some(it))
}

fn ping_timeout_text(timeout: Option<Duration>) -> String {
    millis_text(timeout.unwrap_or(ListenerConfig::NO_TIMEOUT))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::{Changes, Config, ConfigError, parse};

    fn read(keys: &str) -> Result<Config, ConfigError> {
        let text = format!("[[listen.component]]\nport = 1\npassword = \"x\"\n{keys}");
        parse(Path::new("n.toml"), &text).map(|it| it.config)
    }

    #[test]
    fn contract_a4_instance_options_are_read_reloaded_and_compared() {
        let (off, on) = (
            read("ping_timeout = \"infinity\"").unwrap(),
            read("ping_timeout = 10000\nrejoin = true").unwrap(),
        );
        assert_eq!(off.listeners[0].instances, InstanceOptions::default());
        let options = on.listeners[0].instances;
        assert_eq!(options.ping_timeout, Some(Duration::from_secs(10)));
        assert!(options.rejoin);
        assert_eq!(
            Changes::between(&off, &on).live,
            ["listen.component 0.0.0.0:1 (ping_timeout, rejoin)"]
        );
        assert_eq!(INSTANCE_KEYS.settings("", &options).len(), 2);
        for bad in ["ping_timeout = 0", "ping_timeout = true", "rejoin = 1"] {
            let error = read(bad).unwrap_err().to_string();
            assert!(error.starts_with("n.toml:4: "), "{error}");
        }
    }
}
