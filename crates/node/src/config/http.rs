use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use strum::{EnumString, VariantNames};

use super::parser::{ConfigValue, Parsed, Section, one_of, socket_address, text};

/// Where `[http]` listens when it does not say.
pub(crate) const DEFAULT_HTTP_LISTEN: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7391);

/// `[http]`: the page, `/healthz`, `/readyz`, `/metrics`. Left out: not served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Http {
    /// Where it listens.
    pub(crate) listen: SocketAddr,
    /// Who may see the page.
    pub(crate) page: PageAccess,
    /// The names under which the page is served, besides `localhost` and IP addresses.
    pub(crate) page_hosts: Vec<String>,
}

/// `http.page`
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum PageAccess {
    /// Whoever connects over loopback.
    #[default]
    Local,
    /// Whoever reaches the port.
    Public,
    /// Nobody.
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

    /// Who sees the page, in words.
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
