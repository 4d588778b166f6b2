//! `[http]`: the port for health checks, metrics and the status page.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use strum::{EnumString, VariantNames};

use super::parser::{ConfigValue, Parsed, Section, one_of, socket_address, text};

/// The default of `http.listen`.
pub(crate) const DEFAULT_HTTP_LISTEN: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7391);

/// `[http]`: the status page, `/healthz`, `/readyz` and `/metrics`. Without the section, none of
/// them is served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http {
    pub(crate) listen: SocketAddr,
    pub(crate) page: PageAccess,
    /// Host names accepted for the status page, in addition to `localhost` and IP addresses.
    pub(crate) page_hosts: Vec<String>,
}

/// `http.page`: which clients may load the status page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum PageAccess {
    /// Loopback clients only.
    #[default]
    Local,
    /// All clients.
    Public,
    /// The page is disabled.
    Off,
}

impl Http {
    pub(crate) fn read(mut section: Section<'_>) -> Self {
        let listen = section.optional("listen", socket_address);
        let page = section.optional("page", one_of);
        let hosts = section.list("page_hosts", host_name).unwrap_or_default();
        section.reject_key("tls", "is not supported in this version");
        section.finish();
        Self {
            listen: listen.unwrap_or(DEFAULT_HTTP_LISTEN),
            page: page.unwrap_or_default(),
            page_hosts: hosts.into_iter().map(|(_, host)| host).collect(),
        }
    }

    /// Describes the access to the status page, for `check-config`.
    pub(crate) const fn page_access_text(&self) -> &'static str {
        let address = self.listen.ip().to_canonical();
        match self.page {
            PageAccess::Public => "status page for all clients",
            PageAccess::Local if address.is_loopback() || address.is_unspecified() => {
                "status page for local clients"
            }
            PageAccess::Local => "no status page (a non-loopback address needs page = \"public\")",
            PageAccess::Off => "no status page",
        }
    }
}

fn host_name(value: ConfigValue<'_>) -> Parsed<String> {
    let name = text(value)?;
    match name
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"-._".contains(&it))
    {
        true => Ok(name),
        false => {
            value.expected("a host name without scheme or port, such as \"node1.example.org\"")
        }
    }
}
