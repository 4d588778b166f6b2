//! Asks the operating system whether the peer has closed a connection: the runtime may not know yet.

use tokio::net::TcpStream;

#[cfg(not(target_os = "linux"))]
pub(super) use self::is_at_end as is_closed;

/// Sees the close even behind unread data.
#[cfg(target_os = "linux")]
pub(super) fn is_closed(socket: &TcpStream) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    let mut asked = [PollFd::new(socket, PollFlags::RDHUP)];
    matches!(poll(&mut asked, Some(&Timespec::default())), Ok(1..))
}

/// For systems without `POLLRDHUP`. Sees the close only after all data has been read.
#[cfg(any(test, not(target_os = "linux")))]
pub(super) fn is_at_end(socket: &TcpStream) -> bool {
    use std::io::ErrorKind::{Interrupted, WouldBlock};
    use std::mem::MaybeUninit;

    match socket2::SockRef::from(socket).peek(&mut [MaybeUninit::uninit()]) {
        Ok(length) => length == 0,
        Err(error) => !matches!(error.kind(), WouldBlock | Interrupted),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_portable_check_sees_a_close_and_consumes_nothing() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut far = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut near, _) = listener.accept().await.unwrap();
        assert!(!is_at_end(&near));
        far.write_all(b"x").await.unwrap();
        near.readable().await.unwrap();
        assert!(!is_at_end(&near));
        drop(far);
        assert_eq!(near.read_to_end(&mut Vec::new()).await.unwrap(), 1);
        assert!(is_at_end(&near));
    }
}
