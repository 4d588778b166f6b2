use std::net::SocketAddr;

use anyhow::Context;
use switchyard_listener::Listener;
use tokio::net::{TcpListener, TcpSocket};

use crate::admin::http::HttpServer;
use crate::config::Config;

/// Connections that the system holds for the ports of peers, API and HTTP.
const BACKLOG: u32 = 1024;

/// Every port of a node, bound: nothing is written to disk before all of them are.
#[derive(Debug)]
pub(super) struct Ports {
    /// `cluster.listen`; `None` in a cluster of one.
    pub(super) peers: Option<TcpListener>,
    /// `api.listen`
    pub(super) api: TcpListener,
    /// `http.listen`
    pub(super) http: Option<HttpServer>,
    /// `[[listen.component]]` and `[[listen.s2s]]`
    pub(super) components: Vec<Listener>,
}

impl Ports {
    /// Binds the ports of `config`.
    ///
    /// # Errors
    ///
    /// Names the port that cannot be had, its key, and why.
    pub(super) fn bind(config: &Config) -> anyhow::Result<Self> {
        let peers = config
            .cluster
            .as_ref()
            .map(|cluster| bind(cluster.listen, "cluster.listen"));
        let http = config
            .http
            .as_ref()
            .map(|http| bind(http.listen, "http.listen"));
        let components = config.listener_configs().map(Listener::bind);
        let components = components.collect::<Result<Vec<_>, _>>()?;
        for listener in &components {
            config.set_instance_options(&listener.handle());
        }
        Ok(Self {
            peers: peers.transpose()?,
            api: bind(config.api.listen, "api.listen")?,
            http: http.transpose()?.map(HttpServer::new),
            components,
        })
    }

    /// Says where the node listens.
    pub(super) fn log(&self) {
        let say = |purpose, address: Option<SocketAddr>| {
            if let Some(address) = address {
                tracing::info!(event = "listening", %address, purpose, "Listening");
            }
        };
        say(
            "peers",
            self.peers
                .as_ref()
                .and_then(|peers| peers.local_addr().ok()),
        );
        say("API", self.api.local_addr().ok());
        say(
            "HTTP",
            self.http.as_ref().and_then(|http| http.local_addr().ok()),
        );
        for listener in &self.components {
            say(purpose(listener), Some(listener.local_addr()));
        }
    }
}

/// Who connects there.
pub(super) fn purpose(listener: &Listener) -> &'static str {
    match listener.handle().config().load().servers {
        Some(_) => "servers",
        None => "components",
    }
}

fn bind(address: SocketAddr, key: &str) -> anyhow::Result<TcpListener> {
    listen(address).with_context(|| cannot_listen(address, key))
}

fn cannot_listen(address: SocketAddr, key: &str) -> String {
    format!("cannot listen on {address} ({key})")
}

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Otherwise a restarted node would wait for the connections of its last life to time out.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
