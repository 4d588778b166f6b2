//! Authentication and authorization of the API (contract A2).

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_registry::registry_api::{WatchRequest, WatchResponse};
use switchyard_tests::{Cluster, Node, TIMEOUT, cli, eventually, http};
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};

use crate::query::next;

use super::node_tls::{certificates_of, cluster_tls, make_certificates};

#[test]
fn contract_a2_the_api_requires_authentication_and_enforces_roles() -> Result<()> {
    let mut cluster = Cluster::prepare(1)?;
    let dir = certificates_of(&cluster);
    make_certificates(&dir, &["node1"])?;
    let other = cluster.dir().join("other");
    make_certificates(&other, &["node1"])?;
    let tokens = ["the-first-hunter-2", "the-second-hunter-2"];
    for token in tokens {
        fs::write(cluster.dir().join(token), format!("{token}\n"))?;
    }
    let file = |name: &str| dir.join(name).display().to_string();
    let tls = format!(
        "\n[[api.tokens]]\nrole = \"read\"\ntoken_file = {:?}\n[api.tls]\ncertfile = {:?}\n\
         keyfile = {:?}\ncacertfile = {:?}\nadmins = [\"operator\"]\n",
        tokens[0],
        file("node1.pem"),
        file("node1.key"),
        file("ca.pem"),
    );
    cluster[0].edit(|text| text + &tls)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        let api = format!("https://{}", node.config().api);
        let ask = |command: &[&str], credentials: &[&str]| {
            let trust = ["--api", &api, "--cacert", &file("ca.pem")].map(str::to_owned);
            let line = command
                .iter()
                .chain(credentials)
                .copied()
                .map(str::to_owned);
            cli::run(line.chain(trust))
        };
        let token = |of: &str| cluster.dir().join(of).display().to_string();
        let (first, second) = (token(tokens[0]), token(tokens[1]));
        let (list, drain) = (&["components"][..], &["cluster", "drain", "node1"][..]);
        let certificate = |name: &str| [file(&format!("{name}.pem")), file(&format!("{name}.key"))];
        let (own, operator) = (certificate("node1"), certificate("operator"));
        let by_own = ["--cert", &own[0], "--key", &own[1]];
        for (command, credentials, refusal) in [
            (list, &[][..], Some("pass a token or a client certificate")),
            (
                list,
                &["--token-file", &second],
                Some("the token is not valid on this node"),
            ),
            (list, &["--token-file", &first], None),
            (
                drain,
                &["--token-file", &first],
                Some("this needs the role \"admin\""),
            ),
            (list, &by_own, None),
            (&["trace", "--seconds", "1"], &by_own, None),
            (
                &["trace", "--seconds", "1", "--payload"],
                &by_own,
                Some("this needs the role \"admin\""),
            ),
            (
                &["components", "disconnect", "a.example"],
                &by_own,
                Some("this needs the role \"admin\""),
            ),
            (drain, &by_own, Some("this needs the role \"admin\"")),
        ] {
            let output = ask(command, credentials)?;
            match refusal {
                Some(words) => ensure!(
                    output.code == 1 && output.stderr.contains(words),
                    "{command:?} {credentials:?}: {output:?}"
                ),
                None => ensure!(output.code == 0, "{command:?} {credentials:?}: {output:?}"),
            }
        }
        // The client authenticates the server too, and plain text is refused.
        let ca = other.join("ca.pem").display().to_string();
        let output = cli::run(["components", "--api", &api, "--cacert", &ca])?;
        ensure!(output.stderr.contains("is not trusted here"), "{output:?}");
        let output = cli::run(["components", "--api", api.trim_start_matches("https://")])?;
        ensure!(
            output.code == 1 && output.stderr.contains("https"),
            "{output:?}"
        );
        // On the node's machine, its configuration file is enough.
        let config = node.config_file().display().to_string();
        let output = cli::run(["components", "--config", &config])?;
        ensure!(output.code == 0, "{output:?}");

        node.reload(|text| text.replace(tokens[0], tokens[1]))?;
        eventually("the new token to count", TIMEOUT, || {
            let output = ask(list, &["--token-file", &second])?;
            ensure!(output.code == 0, "{output:?}");
            Ok(())
        })?;
        let output = ask(list, &["--token-file", &first])?;
        ensure!(output.code == 1, "the old token: {output:?}");
        let output = ask(drain, &["--cert", &operator[0], "--key", &operator[1]])?;
        ensure!(output.code == 0, "{output:?}");

        let log = node.log();
        ensure!(log.contains("API call refused"), "{log}");
        ensure!(!log.contains("hunter-2"), "the log has a token");
        let (_, metrics) = http::get(node.config().http, "/metrics")?;
        ensure!(
            metrics.contains("api_refused_total{reason=\"permission_denied\"} 4"),
            "{metrics}"
        );
        let output = ask(&["components", "release", "a.example"], &by_own)?;
        ensure!(output.stderr.contains("the role \"admin\""), "{output:?}");
        Ok(())
    })
}

#[test]
fn contract_a2_an_unprotected_api_off_loopback_is_refused() -> Result<()> {
    let cluster = Cluster::prepare(1)?;
    let dir = certificates_of(&cluster);
    make_certificates(&dir, &["node1"])?;
    let listen = format!("[api]\nlisten = \"{}\"", cluster[0].config().api);
    let everywhere = format!(
        "[api]\nlisten = \"0.0.0.0:{}\"",
        cluster[0].config().api.port()
    );
    let tls = cluster_tls(&dir, "node1").replace("[cluster.tls]", "[api.tls]");
    let for_everybody: Vec<&str> = tls
        .lines()
        .filter(|line| !line.contains("cacert"))
        .collect();
    let check = |edited: String| -> Result<cli::Output> {
        let file = cluster.dir().join("checked.toml");
        fs::write(&file, edited)?;
        cli::run([Path::new("check-config"), Path::new("--config"), &file])
    };
    let text = fs::read_to_string(cluster[0].config_file())?.replace(&listen, &everywhere);
    let output = check(text.clone())?;
    ensure!(
        output.code == 64 && output.stderr.contains("other machines without TLS"),
        "{output:?}"
    );
    let output = check(text.clone() + &for_everybody.join("\n"))?;
    ensure!(
        output.code == 64 && output.stderr.contains("without authentication"),
        "{output:?}"
    );
    let output = check(text + &tls)?;
    ensure!(output.code == 0, "{output:?}");
    Ok(())
}

#[test]
fn contract_a2_a_watch_ends_when_its_token_is_removed() -> Result<()> {
    let mut cluster = Cluster::prepare(1)?;
    let mut tokens = String::new();
    for name in ["first", "second"] {
        fs::write(cluster.dir().join(name), format!("the-{name}-hunter-2\n"))?;
        tokens += &format!("\n[[api.tokens]]\nrole = \"read\"\ntoken_file = {name:?}\n");
    }
    cluster[0].edit(|text| text + &tokens)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let mut ended = watch(node, "the-first-hunter-2").await?;
            let mut lasting = watch(node, "the-second-hunter-2").await?;
            let first = tokens.split("\n\n").next().unwrap_or_default().to_owned();
            node.reload(|text| text.replace(first.trim(), ""))?;
            let end = next(&mut ended).await.err();
            let code = end.and_then(|error| error.downcast_ref().map(tonic::Status::code));
            ensure!(code == Some(Code::Unauthenticated), "{code:?}");
            // The watch with the remaining token still gets events.
            let _component = node.connect("a.example")?;
            next(&mut lasting).await?;
            Ok(())
        })
    })
}

/// Starts a watch and consumes its initial snapshot, which is empty.
async fn watch(node: &Node, token: &str) -> Result<Streaming<WatchResponse>> {
    let api = format!("http://{}", node.config().api);
    let channel = Channel::from_shared(api)?.connect().await?;
    let mut request = Request::new(WatchRequest::default());
    let authorization = format!("Bearer {token}").parse()?;
    request
        .metadata_mut()
        .insert("authorization", authorization);
    let mut watch = RegistryClient::new(channel)
        .watch(request)
        .await?
        .into_inner();
    let present = watch.message().await?;
    ensure!(
        present.is_some_and(|present| present.snapshot_end),
        "no table"
    );
    Ok(watch)
}
