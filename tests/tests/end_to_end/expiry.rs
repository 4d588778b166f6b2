//! Certificates that expire (contract A6).

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Node, TIMEOUT, TestCa, cli, eventually, http};

/// The start of these years, in seconds since 1970.
const YEAR_2021: &str = " 1609459200";
const YEAR_2125: &str = " 4891363200";

#[test]
fn contract_a6_an_expired_certificate_is_named_on_both_sides_until_it_is_renewed() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let issuer = TestCa::new(cluster.dir(), "ca")?;
        let old = issuer.issue_until("old", &["old.example"], 2021)?;
        let (old, ca) = (old.display().to_string(), cluster.dir().join("ca.pem").display().to_string());
        let api = "[api.tls]\ncertfile = \"api.pem\"\ncacertfile = \"ca.pem\"\n";
        let listener = "[listen.component.tls]\ncertfile = \"old.pem\"\nverify_mode = \"none\"\n";
        issuer.issue("api", &[&cluster[0].config().api.ip().to_string()])?;
        cluster[0].edit(|text| text + listener + api)?;
        cluster.start_all()?;
        let node = &cluster[0];
        let named = "subject=\"old.example\" not_after=2021-01-01T00:00:00Z";
        node.wait_for_log(&format!(
            "ERROR Certificate has expired: renew it key=listen.component.tls.certfile file={old} {named}"
        ))?;
        has_metric(node, "listen.component.tls.certfile", YEAR_2021)?;
        has_metric(node, "api.tls.cacertfile", "subject=\"ca\"")?;

        let address = format!("https://{}", node.config().api);
        cli::run(["components", "--api", &address, "--cacert", &ca, "--cert", &old, "--key", &old])?;
        node.wait_for_log(&format!("The certificate of a client has expired {named}"))?;

        issuer.issue("old", &["old.example"])?;
        node.reload(|text| text.replace(api, ""))?;
        has_metric(node, "listen.component.tls.certfile", YEAR_2125)?;
        // The API keeps TLS until a restart, although the file no longer enables it.
        has_metric(node, "api.tls.certfile", YEAR_2125)
    })
}

fn has_metric(node: &Node, key: &str, words: &str) -> Result<()> {
    let start = format!("switchyard_certificate_expiry_timestamp_seconds{{key=\"{key}\"");
    eventually(key, TIMEOUT, || {
        let (_, page) = http::get(node.config().http, "/metrics")?;
        let lines: Vec<_> = page
            .lines()
            .filter(|line| line.starts_with(&start))
            .collect();
        ensure!(
            matches!(lines[..], [line] if line.contains(words)),
            "{lines:?}"
        );
        Ok(())
    })
}
