//! What operators and programs see of instances that are awaited or have resumed.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use switchyard_registry::registry_api::change::Kind;
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_registry::registry_api::{LookupRequest, WatchRequest};
use switchyard_tests::{Cluster, Component, Node, SECRET, SHORT_LEASE, TIMEOUT, eventually, http};
use tokio::time::timeout;
use tonic::transport::Endpoint;

const RESUMED: &str = "resumed.example";
const DRAINED: &str = "drained.example";
const DISCONNECTED: &str = "disconnected.example";
const PREFIX: &str = "muc";

fn start() -> Result<Cluster> {
    let mut cluster = Cluster::prepare(3)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            SHORT_LEASE.clone_into(&mut config.cluster_keys);
            config.more = format!(
                "[[listen.component]]\nip_address = '{}'\nport = {}\npassword = '{SECRET}'\nhold = 600000\n\
                 conflict_behaviour = 'share'\nbalance = 'standby'\n",
                config.spare.ip(),
                config.spare.port()
            );
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn connect(node: &Node, domain: &str) -> Result<Component> {
    Component::connect(node.config().spare, domain)
}

/// Waits until the connected and the awaited instances have these nodes, roles and resumptions. Returns the listing.
fn wait_for(node: &Node, domain: &str, connected: &Value, awaited: &Value) -> Result<Value> {
    eventually("the instances", TIMEOUT, || {
        let listed = node.query(&["components", "--domain", domain])?;
        for (list, expected) in [("components", connected), ("awaited", awaited)] {
            let rows = listed[list].as_array().context("no list")?.iter();
            let rows = rows.map(|it| json!([it["node"], it["role"], it["resumptions"]]));
            ensure!(rows.collect::<Value>() == *expected, "{listed}");
        }
        Ok(listed)
    })
}

/// Waits until the command prints a line with all of `words`.
fn shows(node: &Node, command: &str, words: &[&str]) -> Result<()> {
    eventually(command, TIMEOUT, || {
        let text = node.switchyard(&[command])?.stdout;
        let has_all = |line: &str| {
            words
                .iter()
                .all(|it| line.split(' ').any(|word| word == *it))
        };
        ensure!(text.lines().any(has_all), "no line with {words:?}:\n{text}");
        Ok(())
    })
}

/// Waits until the page's table of components has a row for `instance` with `text` under `heading`.
fn page_shows(node: &Node, instance: &str, heading: &str, text: &str) -> Result<()> {
    eventually("the page", TIMEOUT, || {
        let page: Value = serde_json::from_str(&http::get(node.config().http, "/page.json")?.1)?;
        let position = |table: &str, heading: &str| {
            let columns = page[table]["columns"].as_array()?;
            columns.iter().position(|it| it["heading"] == heading)
        };
        ensure!(position("links", "NAME").is_some() && position("links", "ROLE").is_none());
        let [id, wanted] = ["INSTANCE", heading].map(|it| position("components", it));
        let (id, wanted) = id.zip(wanted).context("a column is missing")?;
        let mut rows = page["components"]["rows"]
            .as_array()
            .context("no rows")?
            .iter();
        ensure!(
            rows.any(|it| it["cells"][id] == instance && it["cells"][wanted] == text),
            "{page}"
        );
        Ok(())
    })
}

async fn check_api(node: &Node, from_revision: u64, instance: &str) -> Result<()> {
    let endpoint = Endpoint::from_shared(format!("http://{}", node.config().api))?;
    let mut api = RegistryClient::new(endpoint.connect().await?);
    let request = LookupRequest {
        domain: RESUMED.to_owned(),
        linearizable: true,
        ..LookupRequest::default()
    };
    let found = api.lookup(request).await?.into_inner();
    ensure!(found.components.iter().all(|it| it.instance != instance));
    ensure!(
        found.awaited.iter().map(|it| &it.instance).eq([instance]),
        "{found:?}"
    );
    let mut watch = api
        .watch(WatchRequest {
            from_revision,
            ..Default::default()
        })
        .await?
        .into_inner();
    loop {
        for change in watch.message().await?.context("the watch ended")?.changes {
            let kind = change.kind();
            if let Some(row) = change.component.filter(|it| it.instance == instance) {
                ensure!((kind, &*row.role) == (Kind::Removed, "awaited"), "{row:?}");
                return Ok(());
            }
        }
    }
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_a1_awaited_and_resumed_instances_are_shown_and_can_be_ended() -> Result<()> {
    start()?.run(|cluster| {
        let (none, awaited) = (json!([]), json!([["node1", "awaited", 0]]));
        let (standby, active) = (
            json!(["node2", "standby", 0]),
            json!(["node2", "active", 0]),
        );
        let _prefix = Component::connect_subdomain(cluster[0].config().spare, PREFIX)?;
        let mut copies = Vec::new();
        for domain in [DRAINED, DISCONNECTED, RESUMED] {
            copies.push(connect(&cluster[0], domain)?);
            // From the same address, it would become the first copy's pending successor if node1
            // responded slowly (contract C2).
            copies.push(Component::connect_from(
                2,
                cluster[1].config().spare,
                domain,
            )?);
        }
        let before = wait_for(
            &cluster[2],
            RESUMED,
            &json!([["node1", "active", 0], standby]),
            &none,
        )?;
        let id = before["components"][0]["instance"]
            .as_str()
            .context("no id")?;
        cluster[0].kill();
        let (two, three) = (&cluster[1], &cluster[2]);

        wait_for(three, RESUMED, &json!([standby]), &awaited)?;
        shows(three, "components", &[RESUMED, id, "awaited"])?;
        shows(three, "top", &[RESUMED, "node1", "awaited", id])?;
        page_shows(three, id, "STATE", "awaited")?;
        let revision = before["revision"].as_u64().context("no revision")?;
        tokio::runtime::Runtime::new()?
            .block_on(async { timeout(TIMEOUT, check_api(three, revision, id)).await })??;

        let mut resumed = connect(three, RESUMED)?;
        let after = wait_for(
            two,
            RESUMED,
            &json!([standby, ["node3", "active", 1]]),
            &none,
        )?;
        ensure!(after["components"][1]["instance"] == id, "{after}");
        shows(two, "components", &[RESUMED, id, "active", "node3", "1"])?;
        shows(two, "top", &["ROLE", "RESUMED"])?;
        page_shows(two, id, "RESUMED", "1")?;
        two.query(&["components", "drain", RESUMED, "--instance", id])?;
        resumed.receive_stream_error("policy-violation")?;

        let listed = wait_for(two, DRAINED, &json!([standby]), &awaited)?;
        let id = listed["awaited"][0]["instance"].as_str().context("no id")?;
        two.query(&["components", "drain", DRAINED, "--instance", id])?;
        let elsewhere =
            two.switchyard(&["components", "disconnect", DISCONNECTED, "--node", "node3"])?;
        ensure!(elsewhere.code == 1, "{elsewhere:?}");
        let listed = wait_for(two, DISCONNECTED, &json!([standby]), &awaited)?;
        let done = two.query(&["components", "disconnect", DISCONNECTED, "--node", "node1"])?;
        ensure!(
            done["dismissed"] == json!([listed["awaited"][0]["instance"]]),
            "{done}"
        );
        for domain in [DRAINED, DISCONNECTED] {
            let _late = connect(three, domain)?;
            wait_for(
                two,
                domain,
                &json!([active, ["node3", "standby", 0]]),
                &none,
            )?;
        }

        wait_for(two, PREFIX, &none, &awaited)?;
        two.query(&["components", "disconnect", PREFIX])?;
        wait_for(two, PREFIX, &none, &none).map(drop)
    })
}
