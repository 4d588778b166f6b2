//! What a package needs of the program. `tests/deploy/debian` tries the package itself.

use std::fs;
use std::os::unix::net::UnixDatagram;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{Cluster, PATIENCE, cli};

#[test]
fn contract_a4_the_service_manager_hears_of_start_reload_and_stop() -> Result<()> {
    Cluster::prepare(1)?.run(|cluster| {
        let path = cluster.dir().join("notify");
        let socket = UnixDatagram::bind(&path)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        let heard_until = |words: &str| {
            let (mut heard, mut buffer) = (String::new(), [0; 1024]);
            while !heard.contains(words) {
                let length = socket
                    .recv(&mut buffer)
                    .with_context(|| format!("no {words} in {heard}"))?;
                heard += str::from_utf8(&buffer[..length])?;
            }
            anyhow::Ok(heard)
        };
        let node = &mut cluster[0];
        node.run_by(vec![
            "env".into(),
            format!("NOTIFY_SOCKET={}", path.display()),
        ]);
        node.start()?;
        let start = heard_until("READY=1")?;
        ensure!(start.ends_with("STATUS=ready\nREADY=1\n"), "{start}");
        node.connect("a.example")?;

        node.reload(|file| file + "\nwrong")?;
        heard_until("RELOADING=1\nMONOTONIC_USEC=")?;
        let reload = heard_until("READY=1")?;
        ensure!(reload.contains("the last reload failed"), "{reload}");

        ensure!(node.terminate()?.success());
        heard_until("STOPPING=1").map(drop)
    })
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
