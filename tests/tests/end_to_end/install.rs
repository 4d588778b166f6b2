//! What a package needs of the program. `tests/deploy/debian` tries the package itself.

use std::fs;
use std::os::unix::net::UnixDatagram;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, TIMEOUT, cli};

#[test]
fn contract_a4_the_service_manager_is_notified_of_start_reload_and_stop() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let path = cluster.dir().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let receive_until = |words: &str| {
            let (mut received, mut buffer) = (String::new(), [0; 1024]);
            while !received.contains(words) {
                let length = socket
                    .recv(&mut buffer)
                    .with_context(|| format!("no {words} in {received}"))?;
                received += str::from_utf8(&buffer[..length])?;
            }
            anyhow::Ok(received)
        };
        let node = &mut cluster[0];
        node.run_by(vec![
            "env".into(),
            format!("NOTIFY_SOCKET={}", path.display()),
        ]);
        node.start()?;
        let start = receive_until("READY=1")?;
        ensure!(start.ends_with("STATUS=ready\nREADY=1\n"), "{start}");
        node.connect("a.example")?;

        node.reload(|file| file + "\nwrong")?;
        receive_until("RELOADING=1\nMONOTONIC_USEC=")?;
        let reload = receive_until("READY=1")?;
        ensure!(reload.contains("the last reload failed"), "{reload}");

        ensure!(node.terminate()?.success());
        receive_until("STOPPING=1").map(drop)
    })
}

#[test]
fn a_node_sends_keep_alives_to_the_service_manager() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let path = cluster.dir().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        let variable = format!("NOTIFY_SOCKET={}", path.display());
        cluster[0].run_by(vec!["env".into(), variable, "WATCHDOG_USEC=400000".into()]);
        cluster[0].start()?;
        let (mut keep_alives, mut buffer) = (0, [0; 1024]);
        while keep_alives < 3 {
            let length = socket.recv(&mut buffer).context("no keep-alive")?;
            keep_alives += usize::from(&buffer[..length] == b"WATCHDOG=1\n");
        }
        Ok(())
    })
}

#[test]
fn contract_l1_check_config_summarises_the_skipped_keys_that_need_no_action() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("mongooseim.toml");
    let sample = include_str!("../../../crates/node/testdata/mongooseim.toml");
    let check = |more: &str| {
        let node = format!(
            "[node]\nname = 'n'\ndata_dir = '{}'\n",
            dir.path().display()
        );
        fs::write(&file, format!("{sample}\n{node}{more}"))?;
        cli::run([
            "check-config".as_ref(),
            "--config".as_ref(),
            file.as_os_str(),
        ])
    };
    let filter = "[modules.mod_domain_isolation]\n";
    let websocket = "[[listen.http]]\nhandlers.mod_websockets = [{ service.password = 'x' }]\n";
    for (more, code, own_lines) in [
        ("", 0, &[][..]),
        (filter, 0, &["modules.mod_domain_isolation"]),
        (websocket, 0, &["listen.http"]),
        ("unknown = 1\n", 64, &[]),
    ] {
        let output = check(more)?;
        let skipped = output.stderr.lines().filter(|it| it.contains("is skipped"));
        let skipped: Vec<&str> = skipped.filter_map(|it| it.split('"').nth(1)).collect();
        ensure!(output.code == code && skipped == own_lines, "{output:?}");
        for key in ["general.language", "listen.c2s", "modules.mod_register"] {
            ensure!(output.stderr.matches(key).count() == 1, "{key}: {output:?}");
        }
    }
    Ok(())
}

#[test]
fn contract_a3_commands_have_man_pages_and_completions() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let output = cli::run(["man-pages".as_ref(), dir.path().as_os_str()])?;
    ensure!(output.code == 0, "{output:?}");
    let page = fs::read_to_string(dir.path().join("switchyard-cluster-drain.1"))?;
    ensure!(
        page.contains(r"\-\-cacert") && page.contains("EXIT STATUS"),
        "{page}"
    );
    for shell in ["bash", "zsh", "fish"] {
        let output = cli::run(["completions", shell])?;
        ensure!(output.stdout.contains("linearizable"), "{output:?}");
    }
    Ok(())
}

#[test]
fn the_component_in_each_packaged_sample_is_valid_when_uncommented() -> Result<()> {
    for sample in [
        include_str!("../../../deploy/debian/switchyard.toml"),
        include_str!("../../../deploy/compose/switchyard.toml"),
    ] {
        let (rest, table) = sample.split_once("#[[component]]").context("no table")?;
        let rest = rest.replace("${NODE}", "node1");
        let rest = rest.replace("${COMPONENT_PASSWORD}", "shared");
        let dir = tempfile::tempdir()?;
        let rest = rest.replace("/certificates/", "");
        let dir_option = format!("--dir={}", dir.path().display());
        let issued = cli::run(["cluster", "certs", "--node=node1", &dir_option])?;
        ensure!(issued.code == 0, "{issued:?}");
        let file = dir.path().join("switchyard.toml");
        fs::write(&file, rest + "[[component]]" + &table.replace("\n#", "\n"))?;
        for secret in ["components.secret", "irc.secret"] {
            fs::write(dir.path().join(secret), secret)?;
        }
        let output = cli::run([
            "check-config".as_ref(),
            "--config".as_ref(),
            file.as_os_str(),
        ])?;
        ensure!(
            output.code == 0 && output.stdout.contains("irc.chat.example"),
            "{output:?}"
        );
    }
    Ok(())
}
