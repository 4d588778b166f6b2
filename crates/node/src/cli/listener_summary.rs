use std::fmt::{self, Display};

use switchyard_listener::{InstanceOptions, ListenerConfig, Secrets};

use crate::config::{
    COMPONENT_KEYS, ComponentListener, INSTANCE_KEYS, Keys, SERVER_KEYS, ServerListener,
};

/// What a listener does, a line for each matter: the first has its address. No secrets.
pub(super) struct ListenerSummary<'a>(pub(super) &'a ComponentListener);

impl Display for ListenerSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ComponentListener { config, tls, .. } = self.0;
        write!(f, "{}, ", config.address)?;
        match tls {
            Some(tls) => write!(f, "{}", tls.value)?,
            None => write!(f, "plain text")?,
        }
        line(f, "secrets", &self.0.secrets)?;
        line(f, "access", &self.0.access_shown)?;
        options(f, &COMPONENT_KEYS, config, &self.0.shaper_name)?;
        INSTANCE_KEYS
            .summary(&self.0.instances, &InstanceOptions::default())
            .into_iter()
            .try_for_each(|(name, value)| line(f, name, value))
    }
}

/// The same for an s2s listener.
pub(super) struct ServerSummary<'a>(pub(super) &'a ServerListener);

impl Display for ServerSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)?;
        options(f, &SERVER_KEYS, &self.0.config, &self.0.shaper_name)
    }
}

fn options(
    f: &mut fmt::Formatter<'_>,
    keys: &Keys<ListenerConfig>,
    config: &ListenerConfig,
    shaper: &str,
) -> fmt::Result {
    match config.max_rate {
        Some(rate) => line(f, "shaper", format_args!("{shaper}, {rate} bytes a second"))?,
        None => line(f, "shaper", "none")?,
    }
    let default = ListenerConfig::new(config.address, Secrets::default());
    keys.summary(config, &default)
        .into_iter()
        .try_for_each(|(name, value)| line(f, name, value))
}

fn line(f: &mut fmt::Formatter<'_>, name: &str, value: impl Display) -> fmt::Result {
    write!(f, "\n    {name:<19} {value}")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::ListenerSummary;
    use crate::config::parse;

    fn shown(keys: &str) -> String {
        let text = format!(
            "listen.component = [{{port = 8888, ip_address = \"127.0.0.1\", \
             password = \"hunter2\"{keys}}}]\n\
             acl.staff = [{{user = \"alice\"}}]\nshaper.fast.max_rate = 50_000\n\
             access.helpdesk = [{{acl = \"staff\", value = \"allow\"}}]"
        );
        let loaded = parse(Path::new("node1.toml"), &text).unwrap();
        ListenerSummary(&loaded.config.listeners[0]).to_string()
    }

    #[test]
    fn contract_l_an_operator_sees_what_holds_and_no_secret() {
        let by_default = "127.0.0.1:8888, plain text\n    \
            secrets             secret from password\n    \
            access              all\n    \
            shaper              none\n    \
            conflict_behaviour  disconnect\n    \
            conflict_scope      node\n    \
            hold                5000 ms\n    \
            state_timeout       5000 ms\n    \
            keepalive           30000 ms\n    \
            write_timeout       30000 ms\n    \
            max_connections     infinity\n    \
            max_stanza_size     1048576 bytes";
        assert_eq!(shown(""), by_default);
        let keys = ", access = \"helpdesk\", shaper = \"fast\", state_timeout = \"infinity\", \
                    keepalive = \"infinity\", write_timeout = 1000, hold = 0, max_connections = 10, max_stanza_size = \"infinity\", \
                    conflict_behaviour = \"kick_old\", conflict_scope = \"cluster\", \
                    passwords = {a = \"hunter3\"}, check_from = false, hidden_components = true, \
                    disconnect_revoked = true, proxy_protocol = true, reuse_port = true, \
                    ping_timeout = 10000, rejoin = true";
        let given = "127.0.0.1:8888, plain text\n    \
            secrets             secret from password, 1 name with their own\n    \
            access              helpdesk (staff allow, otherwise deny)\n    \
            shaper              fast, 50000 bytes a second\n    \
            disconnect_revoked  true\n    \
            check_from          false\n    \
            hidden_components   true\n    \
            conflict_behaviour  kick_old\n    \
            conflict_scope      cluster\n    \
            hold                0 ms\n    \
            state_timeout       infinity\n    \
            keepalive           infinity\n    \
            write_timeout       1000 ms\n    \
            max_connections     10\n    \
            max_stanza_size     infinity\n    \
            reuse_port          true\n    \
            proxy_protocol      true\n    \
            ping_timeout        10000 ms\n    \
            rejoin              true";
        assert_eq!(shown(keys), given);
    }
}
