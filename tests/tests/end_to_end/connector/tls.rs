//! `--ca`: TLS to the nodes in every mode of a listener, and never plain text.

use std::fs;
use std::io::Write;

use anyhow::{Context, Result, ensure};
use switchyard_tests::client::HEADER;
use switchyard_tests::os::TcpStream;
use switchyard_tests::{Listener, TestCa, cli};

use super::fixture::{Connector, start, talk};

#[test]
fn every_tls_mode_works_and_a_node_must_prove_its_name() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let certfile = TestCa::new(dir.path(), "ca")?.issue("node", &["localhost"])?;
    TestCa::new(dir.path(), "other")?;
    let [ca, other] = ["ca.pem", "other.pem"].map(|it| dir.path().join(it));
    let [ca, other] = [&ca, &other].map(|it| it.to_str().context("not UTF-8"));
    let (ca, other) = (ca?, other?);
    let keys = format!(
        "hold = 30000\n[listen.component.tls]\nmode = 'tls'\nverify_mode = 'none'\ncertfile = {certfile:?}"
    );
    start(1, &keys)?.run(|cluster| {
        let by_address = cluster[0].config().spare.to_string();
        let by_name = by_address.replace("127.0.0.1", "localhost");
        let connector = Connector::start([&by_name], &["--ca", ca])?;
        let (mut a, mut b) = (connector.connect("a.test")?, connector.connect("b.test")?);
        talk(&mut a, &mut b, "tls")?;
        let modes = ["'tls'", "'starttls'", "'starttls_required'", "'tls'"];
        for change in modes.windows(2) {
            cluster[0].edit(|text| text.replace(change[0], change[1]))?;
            ensure!(cluster[0].terminate()?.success());
            cluster.start_all()?;
            talk(&mut a, &mut b, &change[1].replace('\'', ""))?;
        }
        let plain = cluster[0].listener(Listener::Disconnect).to_string();
        for (node, options, cause) in [
            (&by_name, &["--ca", other][..], "the peer's certificate"),
            (&by_address, &["--ca", ca], "the peer's certificate"),
            (&plain, &["--ca", ca], "offers no TLS"),
            (&by_name, &[], "needs --ca"),
        ] {
            let connector = Connector::start([node], options)?;
            let mut waiting = TcpStream::connect(connector.address())?;
            waiting.write_all(format!("{HEADER} to='c.test'>").as_bytes())?;
            connector.wait_for_log(cause)?;
            ensure!(!connector.log().contains("Component connected"));
        }
        Ok(())
    })
}

#[test]
fn components_stay_connected_when_the_cluster_secret_and_the_ca_change() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let [secret, ca] = ["secret", "ca.pem"].map(|it| dir.path().join(it).display().to_string());
    let replace_secret = || {
        fs::write(&secret, cli::run(["cluster", "secret"])?.stdout)?;
        let printed = cli::run(["cluster", "ca", "--secret-file", &secret])?;
        anyhow::Ok(fs::write(&ca, printed.stdout)?)
    };
    start(1, "hold = 30000 # TLS")?.run(|cluster| {
        replace_secret()?;
        let tls = "\ntls = {cluster_certificate = true, verify_mode = 'none'}";
        let keys = format!("[cluster]\nsecret_file = {secret:?}");
        cluster[0].edit(|text| text.replace("# TLS", tls).replace("[cluster]", &keys))?;
        cluster[0].terminate()?;
        cluster.start_all()?;
        let connector = Connector::start([cluster[0].config().spare], &["--ca", &ca])?;
        let (mut a, mut b) = (connector.connect("a.test")?, connector.connect("b.test")?);
        talk(&mut a, &mut b, "old")?;

        replace_secret()?;
        cluster[0].terminate()?;
        cluster.start_all()?;
        talk(&mut a, &mut b, "new")?;

        // An unusable file leaves the previous CA in use.
        fs::write(&ca, "")?;
        talk(&mut a, &mut connector.connect("c.test")?, "kept")
    })
}
