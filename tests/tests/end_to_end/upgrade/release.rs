//! The released program that `tests/upgrade/run` provides.

use std::env;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, Node, TIMEOUT, eventually};

use crate::node_tls::{certificates_of, cluster_tls, make_certificates};

const PASSWORDS_AND_RULES: &str = r#"
[listen.component.passwords]
"expected.example" = "another secret"

[acl]
blocked = [{user = "bob"}]

[access]
friends = [{acl = "blocked", value = "deny"}, {acl = "all", value = "allow"}]
"#;

pub(crate) struct Release {
    pub(crate) binary: PathBuf,
}

impl Release {
    pub(crate) fn from_environment() -> Result<Self> {
        let binary =
            env::var_os("SWITCHYARD_PREVIOUS_BIN").context("no SWITCHYARD_PREVIOUS_BIN")?;
        Ok(Self {
            binary: binary.into(),
        })
    }

    /// Starts three nodes of this release, with TLS. The `kick_old` listener denies the user `bob`.
    pub(super) fn start(&self, cluster: &mut Cluster) -> Result<()> {
        let certificates = certificates_of(cluster);
        make_certificates(&certificates, &["node1", "node2", "node3"])?;
        for node in cluster.iter_mut() {
            node.install(&self.binary);
            let tls = cluster_tls(&certificates, node.name());
            node.edit(|text| {
                let text = text.replace("\"kick_old\"\n", "\"kick_old\"\naccess = \"friends\"\n");
                text.replace("hold = 2000", "hold = 20000") + PASSWORDS_AND_RULES + &tls
            })?;
        }
        cluster.start_all()
    }
}

pub(super) fn wait_for_cluster_version(node: &Node, version: u32) -> Result<()> {
    eventually(&format!("cluster version {version}"), TIMEOUT, || {
        let output = node.cluster(&["status", "--json"])?;
        let status: serde_json::Value = serde_json::from_str(&output.stdout)?;
        ensure!(status["cluster_version"] == version, "{status}");
        Ok(())
    })
}
