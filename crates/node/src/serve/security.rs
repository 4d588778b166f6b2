//! TLS for the peer and API ports, and API access control.

use std::sync::Arc;

use anyhow::Context;
use switchyard_registry::Dialer;
use tokio::sync::{oneshot, watch};

use crate::api_access::{ApiAccess, ApiGate, OwnerToken};
use crate::config::NodeConfig;
use crate::process::{PlainPeerDialer, spawn_disk_job};
use crate::tls::expiry::CertificateFiles;
use crate::tls::{LivePortTls, PeerTls, PortTls, TlsDialer};

/// The reloadable certificates and access rules of the peer and API ports (contract A2). An open
/// connection survives a reload unless the other side's certificate is no longer trusted.
#[derive(Clone)]
pub(super) struct PortSecurity {
    peers: Option<LivePeerTls>,
    api: Option<watch::Sender<PortTls>>,
    gate: Arc<ApiGate>,
    owner: OwnerToken,
    has_saved_owner: bool,
    certificates: CertificateFiles,
}

#[derive(Clone)]
struct LivePeerTls {
    tls: watch::Sender<PeerTls>,
    port: watch::Sender<PortTls>,
}

impl PortSecurity {
    pub(super) fn new(config: &NodeConfig, owner: OwnerToken) -> Self {
        let api = config.api.tls.as_ref();
        Self {
            peers: LivePeerTls::new(config),
            api: api.map(|tls| watch::Sender::new(tls.value.port.clone())),
            gate: Arc::new(ApiGate::new(config.api.access.clone())),
            owner,
            has_saved_owner: false,
            certificates: CertificateFiles::new(config.certificates.clone()),
        }
    }

    /// The dialer for connections to peers.
    pub(super) fn dialer(&self) -> Arc<dyn Dialer> {
        dialer(self.peers.as_ref())
    }

    /// The TLS configuration of `cluster.listen`, if any.
    pub(super) fn peer_server(&self) -> Option<LivePortTls> {
        Some(self.peers.as_ref()?.port.subscribe())
    }

    /// The TLS configuration of `api.listen`, if any.
    pub(super) fn api_server(&self) -> Option<LivePortTls> {
        Some(self.api.as_ref()?.subscribe())
    }

    /// The API's access control.
    pub(super) fn gate(&self) -> &Arc<ApiGate> {
        &self.gate
    }

    /// The certificates of all ports, with their expiry times.
    pub(super) const fn certificates(&self) -> &CertificateFiles {
        &self.certificates
    }

    /// Writes `api.token`, if `config` is the first to need it. The data directory must be open.
    pub(super) async fn save_owner_token(&mut self, config: &NodeConfig) -> anyhow::Result<()> {
        if self.has_saved_owner || config.api.access.has_credentials() {
            return Ok(());
        }
        let owner = self.owner.clone();
        let failure = format!("cannot write {}", owner.file().display());
        let (sender, saved) = oneshot::channel();
        spawn_disk_job("api.token", move || drop(sender.send(owner.save())))?;
        saved.await?.context(failure)?;
        self.has_saved_owner = true;
        Ok(())
    }

    /// Takes certificates, keys and tokens from `config`.
    pub(super) fn reload(&self, config: &NodeConfig) {
        if let (Some(peers), Some(tls)) = (&self.peers, peer_tls(config)) {
            // The order matters: the old configuration must not accept a peer that the port now
            // rejects.
            peers.tls.send_replace(tls.clone());
            peers.port.send_replace(tls.port().clone());
        }
        if let (Some(api), Some(tls)) = (&self.api, &config.api.tls) {
            api.send_replace(tls.value.port.clone());
        }
        self.certificates.set(config.certificates.clone());
        let access = config.api.access.clone();
        let owner = (!access.has_credentials()).then(|| self.owner.clone());
        self.gate.set(ApiAccess { owner, ..access });
    }
}

/// The dialer of a command that works on a stopped node.
pub(super) fn offline_dialer(config: &NodeConfig) -> Arc<dyn Dialer> {
    dialer(LivePeerTls::new(config).as_ref())
}

impl LivePeerTls {
    fn new(config: &NodeConfig) -> Option<Self> {
        peer_tls(config).map(|tls| Self {
            tls: watch::Sender::new(tls.clone()),
            port: watch::Sender::new(tls.port().clone()),
        })
    }
}

fn dialer(peers: Option<&LivePeerTls>) -> Arc<dyn Dialer> {
    match peers {
        Some(peers) => Arc::new(TlsDialer::new(
            peers.tls.subscribe(),
            peers.port.subscribe(),
        )),
        None => Arc::new(PlainPeerDialer),
    }
}

fn peer_tls(config: &NodeConfig) -> Option<&PeerTls> {
    Some(&config.cluster_tls()?.peers)
}
