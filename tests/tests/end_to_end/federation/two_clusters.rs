//! Two clusters that federate with each other (contract F).

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use serde_json::json;
use switchyard_tests::{Cluster, Component, Node, TestCa};

use crate::diagnosis::connection;

/// The TLS configuration of one side.
#[derive(Debug, Clone, Copy)]
pub(super) struct TlsSetup {
    /// Lines of `[listen.s2s.tls]`.
    incoming: &'static str,
    /// Lines of `[s2s.outgoing.tls]`.
    outgoing: &'static str,
    /// Whether its certificate is self-signed.
    is_self_signed: bool,
}

pub(super) const BY_CERTIFICATE: TlsSetup = TlsSetup {
    incoming: "mode = \"starttls_required\"\nverify_mode = \"peer\"",
    outgoing: "mode = \"starttls_required\"\nverify_mode = \"peer\"",
    is_self_signed: false,
};
const BY_DIALBACK: TlsSetup = TlsSetup {
    incoming: "mode = \"starttls_required\"\nverify_mode = \"none\"",
    outgoing: "mode = \"starttls_required\"\nverify_mode = \"none\"",
    is_self_signed: true,
};
const DIRECT: TlsSetup = TlsSetup {
    incoming: "mode = \"tls\"\nverify_mode = \"peer\"",
    ..BY_CERTIFICATE
};
const PLAIN: TlsSetup = TlsSetup {
    incoming: "mode = \"starttls\"\nverify_mode = \"none\"",
    outgoing: "mode = \"starttls\"\nverify_mode = \"none\"",
    is_self_signed: true,
};

/// Configures `node` with the domains `*.NAME.test` and a static route to `other`.
fn configure(
    node: &mut Node,
    name: &str,
    other: (&str, SocketAddr),
    setup: TlsSetup,
) -> Result<()> {
    let dir = node
        .config()
        .data_dir
        .parent()
        .expect("a directory")
        .to_owned();
    let ca_file = dir.join("authority.pem");
    let wildcard = format!("*.{name}.test");
    let issuer = TestCa::new(&dir, &format!("{name}-authority"))?;
    let certificate = match setup.is_self_signed {
        true => issuer.self_signed(name, &[&wildcard])?,
        false => dir.join(format!("{name}.pem")),
    };
    let (other, address) = other;
    let is_direct = setup.incoming.contains("\"tls\"");
    node.configure(|config| {
        let port = config.spare.port();
        config.more = format!(
            "\n[s2s]\ncertfiles = [{certificate:?}]\n\
             [s2s.outgoing]\naddress = [\
             {{host = \"x.{other}.test\", ip_address = \"127.0.0.1\", port = {at}, tls = {is_direct}}}]\n\
             [s2s.outgoing.tls]\n{}\ncacertfile = {ca_file:?}\n\
             [[listen.s2s]]\nport = {port}\nip_address = \"127.0.0.1\"\n\
             [listen.s2s.tls]\n{}\ncacertfile = {ca_file:?}\n",
            setup.outgoing, setup.incoming,
            at = address.port(),
        );
    })
}

/// Two clusters of one node each, with the components `x.a.test` and `x.b.test`.
pub(super) fn two(setups: [TlsSetup; 2]) -> Result<[Cluster; 2]> {
    let mut clusters = [Cluster::prepare(1)?, Cluster::prepare(1)?];
    let shared = TestCa::new(clusters[0].dir(), "authority")?;
    let ca = clusters[0].dir().join("authority.pem");
    std::fs::copy(&ca, clusters[1].dir().join("authority.pem"))?;
    for (cluster, name) in clusters.iter().zip(["a", "b"]) {
        let issued = shared.issue("issued", &[&format!("*.{name}.test")])?;
        std::fs::copy(issued, cluster.dir().join(format!("{name}.pem")))?;
    }
    let addresses = [0, 1].map(|at| clusters[at].first().expect("a node").config().spare);
    configure(&mut clusters[0][0], "a", ("b", addresses[1]), setups[0])?;
    configure(&mut clusters[1][0], "b", ("a", addresses[0]), setups[1])?;
    for cluster in &mut clusters {
        cluster.start_all()?;
    }
    Ok(clusters)
}

fn exchange(a: &mut Component, b: &mut Component) -> Result<()> {
    for round in 0..3 {
        for number in 0..50 {
            a.send_message("u@x.b.test", &format!("{round}-{number}"))?;
            b.send_message("u@x.a.test", &format!("{round}-{number}"))?;
        }
        for number in 0..50 {
            let message = b.receive_message(&format!("{round}-{number}"))?;
            ensure!(message.attribute("from") == "x@x.a.test");
            a.receive_message(&format!("{round}-{number}"))?;
        }
    }
    Ok(())
}

fn contract_f3_f4_f5(setups: [TlsSetup; 2]) -> Result<()> {
    let [first, second] = two(setups)?;
    first.run(|first| {
        second.run(|second| {
            let (mut a, mut b) = (
                first[0].connect("x.a.test")?,
                second[0].connect("x.b.test")?,
            );
            exchange(&mut a, &mut b)?;
            // Contract A5.
            for (kind, count) in [("s2s-in", "stanzas_in"), ("s2s-out", "stanzas_out")] {
                let stream = json!({"kind": kind, "name": "x.b.test", "tls": "1.3", count: 150});
                connection(&first[0], &["top"], &stream)?;
            }
            Ok(())
        })
    })
}

#[test]
fn contract_f3_f4_f5_a_certificate_proves_a_domain() -> Result<()> {
    simulate!();
    contract_f3_f4_f5([BY_CERTIFICATE; 2])
}

#[test]
fn contract_f3_f4_f5_dialback_proves_a_domain() -> Result<()> {
    simulate!();
    contract_f3_f4_f5([BY_DIALBACK; 2])
}

#[test]
fn contract_f3_f4_f5_direct_tls() -> Result<()> {
    simulate!();
    contract_f3_f4_f5([DIRECT; 2])
}

#[test]
fn contract_f3_f4_f5_plain_text_where_it_may_be() -> Result<()> {
    simulate!();
    contract_f3_f4_f5([PLAIN; 2])
}
