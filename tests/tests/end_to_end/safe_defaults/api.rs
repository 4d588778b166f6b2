//! An API without configured credentials (contract A2).

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::{fs, net, thread};

use anyhow::{Result, ensure};
use switchyard_registry::registry_api::LookupRequest;
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_tests::{Cluster, Node, cli};
use tonic::transport::Channel;

const PRIVATE: [&[&str]; 7] = [
    &["trace", "--seconds", "1", "--payload"],
    &["trace", "--seconds", "1"],
    &["events"],
    &["status"],
    &["components", "--domain", "bot.test"],
    &["cluster", "status"],
    &["cluster", "drain", "node1"],
];

fn token_file(node: &Node) -> std::path::PathBuf {
    node.config().data_dir.join("api.token")
}

fn is_refused(node: &Node, command: &[&str]) -> Result<()> {
    let (output, file) = (node.switchyard(command)?, token_file(node));
    ensure!(
        output.code == 1 && output.stderr.contains(&*file.to_string_lossy()),
        "{command:?}: {output:?}"
    );
    Ok(())
}

#[test]
fn contract_a2_only_an_account_that_can_read_the_token_may_do_more_than_query() -> Result<()> {
    Cluster::start(1)?.run(|cluster| {
        let (node, aside) = (&cluster[0], cluster.dir().join("aside"));
        let _bot = node.connect("bot.test")?;
        let mode = fs::metadata(token_file(node))?.permissions().mode();
        ensure!(mode & 0o777 == 0o600, "{mode:o}");

        // To another account, the file is as good as absent.
        fs::rename(token_file(node), &aside)?;
        PRIVATE.iter().try_for_each(|it| is_refused(node, it))?;
        let found = tokio::runtime::Runtime::new()?.block_on(async {
            let api = Channel::from_shared(format!("http://{}", node.config().api))?;
            let request = LookupRequest {
                domain: "bot.test".to_owned(),
                ..LookupRequest::default()
            };
            anyhow::Ok(
                RegistryClient::new(api.connect().await?)
                    .lookup(request)
                    .await?,
            )
        })?;
        ensure!(found.get_ref().components.len() == 1);
        let explicit = node.switchyard(&["events", "--token-file", &aside.to_string_lossy()])?;
        ensure!(explicit.code == 0, "{explicit:?}");

        fs::rename(&aside, token_file(node))?;
        let by_name = format!("localhost:{}", node.config().api.port());
        for command in &PRIVATE[..6] {
            let output = cli::run(command.iter().chain(&["--api", &by_name]))?;
            ensure!(output.code == 0, "{command:?}: {output:?}");
        }
        Ok(())
    })
}

#[test]
fn contract_a2_a_token_works_only_for_its_own_address_and_until_a_restart() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        // As if this node named the other's file, in order to receive that token.
        let (stale, other) = (cluster.dir().join("api.token"), token_file(&cluster[1]));
        fs::copy(token_file(&cluster[0]), &stale)?;
        let own = fs::read_to_string(&stale)?;
        let (secret, _) = own.split_once('@').unwrap_or_default();
        let elsewhere = format!("{secret}@{}", cluster[1].config().api);
        fs::write(token_file(&cluster[0]), elsewhere)?;
        is_refused(&cluster[0], &["events"])?;
        fs::copy(other, token_file(&cluster[0]))?;
        is_refused(&cluster[0], &["events"])?;
        ensure!(!cluster[1].log().contains("API call refused"));

        cluster[0].terminate()?;
        cluster.start_all()?;
        ensure!(cluster[0].switchyard(&["events"])?.code == 0);
        ensure!(fs::read_to_string(token_file(&cluster[0]))? != own);
        Ok(())
    })
}

#[test]
fn contract_a2_a_reload_that_removes_the_credentials_does_not_open_the_api() -> Result<()> {
    simulate!();
    const TOKENS: &str = "\n[[api.tokens]]\nrole = 'admin'\ntoken_file = 'admin.token'\n";
    let mut cluster = Cluster::prepare(1)?;
    fs::write(cluster.dir().join("admin.token"), "sixteen-characters")?;
    cluster[0].edit(|text| text + TOKENS)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        ensure!(!token_file(node).exists());
        node.reload(|text| text.replace(TOKENS, ""))?;
        node.wait_for_log("Configuration reloaded")?;
        ensure!(node.switchyard(&["events"])?.code == 0);
        fs::remove_file(token_file(node))?;
        is_refused(node, &["events"])
    })
}

#[test]
fn contract_a2_a_token_leaves_the_machine_in_plain_text_only_with_http() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("token").to_string_lossy().into_owned();
    fs::write(&file, "sixteen-characters")?;
    let port = net::TcpListener::bind("127.0.0.1:0")?;
    let local = port.local_addr()?;
    // A name that only the resolver knows to be loopback counts as remote.
    let remote = format!("0x7f000001:{}", local.port());
    for api in [remote.clone(), format!("{local},{remote}")] {
        let output = cli::run(["events", "--api", &api, "--token-file", &file])?;
        let advice = format!("https://{remote}, or http://{remote}");
        ensure!(
            output.code == 1 && output.stderr.contains(&advice),
            "{output:?}"
        );
    }
    port.set_nonblocking(true)?;
    ensure!(port.accept().is_err(), "the command has connected");
    port.set_nonblocking(false)?;
    let server = thread::spawn(move || port.accept()?.0.read(&mut [0; 1]));
    cli::run([
        "events",
        "--api",
        &format!("http://{remote}"),
        "--token-file",
        &file,
    ])?;
    ensure!(server.join().is_ok_and(|read| read.is_ok_and(|it| it == 1)));
    Ok(())
}
