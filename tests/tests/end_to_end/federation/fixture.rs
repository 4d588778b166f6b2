//! A cluster that federates with mock servers.

use std::net::SocketAddr;

use anyhow::Result;
use switchyard_tests::{Cluster, Component, RemoteServer, TestCa};

/// A local component.
pub(super) const OWN: &str = "gw.own.test";

/// Starts a node that allows plain text and dialback, with static routes to `others`.
pub(super) fn start(others: &[&RemoteServer], listener_tls: &str) -> Result<Cluster> {
    start_nodes(1, others, listener_tls)
}

/// Like [`start`], with `count` nodes.
pub(super) fn start_nodes(
    count: usize,
    others: &[&RemoteServer],
    listener_tls: &str,
) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    let issuer = TestCa::new(cluster.dir(), "authority")?;
    let certificate = issuer.issue("own", &["*.own.test"])?;
    let lines: Vec<String> = others.iter().map(|other| other.line()).collect();
    let (lines, ca) = (lines.join(", "), cluster.dir().join("authority.pem"));
    let sections = format!(
        "[s2s]\ncertfiles = [{certificate:?}]\n\
         host_policy = [{{host = \"evil.test\", policy = \"deny\"}}]\n\
         [s2s.outgoing]\naddress = [{lines}]\nconnection_timeout = 2000\n\
         [s2s.outgoing.tls]\nmode = \"starttls\"\nverify_mode = \"none\"\n\
         [[listen.s2s]]\nport = PORT\nip_address = \"127.0.0.1\"\n\
         [listen.s2s.tls]\n{listener_tls}\ncacertfile = {ca:?}\n"
    );
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more = sections.replace("PORT", &config.spare.port().to_string());
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

pub(super) const PLAIN: &str = "mode = \"starttls\"\nverify_mode = \"none\"";

pub(super) fn port(cluster: &Cluster) -> SocketAddr {
    cluster[0].config().spare
}

pub(super) fn with(
    others: &[&RemoteServer],
    body: impl FnOnce(&mut Cluster, &mut Component) -> Result<()>,
) -> Result<()> {
    start(others, PLAIN)?.run(|cluster| {
        let mut own = cluster[0].connect(OWN)?;
        body(cluster, &mut own)
    })
}
