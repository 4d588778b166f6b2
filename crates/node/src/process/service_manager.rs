//! Notifications for systemd (sd_notify(3)). The function in the sd-notify crate cannot reach an
//! abstract socket.

use std::ffi::OsStr;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::{env, io};

use sd_notify::NotifyState;
use switchyard_listener::system::simulator;

/// Sends `states` to systemd, if it has started this process.
pub(crate) fn notify_service_manager(states: &[NotifyState<'_>]) -> io::Result<()> {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|_| simulator().is_none()) else {
        return Ok(());
    };
    let lines: Vec<_> = states.iter().map(ToString::to_string).collect();
    let message = lines.join("\n") + "\n";
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address(&socket)?)?;
    Ok(())
}

/// A leading `@` denotes the abstract namespace.
fn address(socket: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(socket)
}
