//! Faults and long timers, which loopback TCP cannot show.

use std::io::{ErrorKind, IoSlice};
use std::net::Shutdown;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Context, Poll, Wake};

use switchyard_listener::system::SocketOption;
use tokio::io::ReadBuf;

use super::*;

const HOUR: u64 = 3_600_000;

type Socket = Arc<dyn SimulatedStream>;

fn cx() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

fn address() -> SocketAddr {
    ([127, 0, 0, 1], 5000).into()
}

fn pass(network: &Network, millis: u64) {
    network.advance(network.now() + Duration::from_millis(millis));
}

/// The whole seconds until `condition` holds.
fn seconds_until(network: &Network, condition: impl Fn() -> bool) -> u64 {
    let start = network.now();
    while !condition() {
        network.advance(network.next_event().unwrap());
        assert!(network.now() - start < Duration::from_millis(HOUR));
    }
    (network.now() - start).as_secs()
}

/// A connection from machine and process 0 to machine and process 1.
fn pair() -> (Network, Socket, Socket) {
    let network = Network::new(0);
    let listener = network.listen(1, 1, address()).unwrap();
    let near = network.connect(0, 0, address());
    pass(&network, 3);
    let Poll::Ready((far, _)) = listener.poll_accept(&mut cx()) else {
        panic!("the handshake takes three packets");
    };
    (network, near, far)
}

fn write(socket: &Socket, bytes: &[u8]) -> usize {
    match socket.poll_write(&mut cx(), &[IoSlice::new(bytes)]) {
        Poll::Ready(count) => count.unwrap(),
        Poll::Pending => 0,
    }
}

fn read(socket: &Socket, limit: usize) -> Result<Vec<u8>, ErrorKind> {
    let mut bytes = vec![0; limit];
    let mut buffer = ReadBuf::new(&mut bytes);
    match socket.poll_read(&mut cx(), &mut buffer) {
        Poll::Ready(Ok(())) => Ok(buffer.filled().to_vec()),
        Poll::Ready(Err(error)) => Err(error.kind()),
        Poll::Pending => Err(ErrorKind::WouldBlock),
    }
}

/// Sends a stream each way under random faults, checks both, and returns the fingerprint.
fn exchange(seed: u64) -> u64 {
    let mut random = fastrand::Rng::with_seed(seed);
    let (network, near, far) = pair();
    near.set(SocketOption::MaxUnsent(random.u32(..100_000)));
    near.set(SocketOption::ReceiveBuffer(random.usize(..100_000)));
    let stream = Vec::from_iter(0..251).repeat(2000);
    let (ends, mut written, mut taken) = ([near, far], [0; 2], [0; 2]);
    let mut has_ended = [false; 2];
    while has_ended != [true; 2] {
        assert!(network.now() < Duration::from_millis(HOUR), "seed {seed}");
        let own = random.usize(..2);
        let (socket, size) = (&ends[own], random.usize(1..60_000));
        match random.u8(..20) {
            0 => network.cut(own, 1 - own),
            1 => network.set_frozen(own, true),
            2 => network.set_latency(own, 1 - own, Duration::from_millis(random.u64(..300))),
            3..8 => {
                network.heal_all();
                network.set_frozen(own, false);
            }
            8..12 if written[own] < stream.len() => {
                let rest = &stream[written[own]..];
                written[own] += write(socket, &rest[..size.min(rest.len())]);
                if written[own] == stream.len() {
                    socket.shutdown(Shutdown::Write).unwrap();
                }
            }
            12..15 => match read(socket, size) {
                Ok(bytes) => {
                    assert!(stream[taken[own]..].starts_with(&bytes), "seed {seed}");
                    taken[own] += bytes.len();
                    has_ended[own] = bytes.is_empty();
                }
                Err(error) => assert_eq!(error, ErrorKind::WouldBlock, "seed {seed}"),
            },
            _ => pass(&network, random.u64(..300)),
        }
        let arrived = taken[0] + ends[0].unread() + usize::from(ends[0].is_hung_up());
        assert!(ends[1].info().acknowledged <= arrived as u64, "seed {seed}");
    }
    assert_eq!(taken, [stream.len(); 2], "seed {seed}");
    drop(ends);
    pass(&network, HOUR);
    assert_eq!(network.next_event(), None, "seed {seed}");
    network.fingerprint()
}

#[test]
fn streams_survive_faults_and_a_seed_repeats_its_run() {
    let fingerprints = Vec::from_iter((0..100).map(exchange));
    assert_eq!(exchange(0), fingerprints[0]);
    assert!(!fingerprints[1..].contains(&fingerprints[0]));
}

#[test]
fn the_fingerprint_ignores_what_one_tick_writes() {
    let fingerprint = |writes| {
        let (network, near, _far) = pair();
        for _ in 0..writes {
            write(&near, b"x");
        }
        pass(&network, 2);
        assert_eq!(
            (network.bytes_sent(0, 1), network.next_event()),
            (writes, None)
        );
        network.fingerprint()
    };
    assert_eq!(fingerprint(1), fingerprint(9));
    assert_ne!(fingerprint(1), fingerprint(0));
}

#[test]
fn retransmission_backs_off_up_to_the_longest_pause() {
    for (pause, expected) in [(120, 12), (1, 0)] {
        let (network, near, far) = pair();
        near.set(SocketOption::MaxRetransmitPause(Duration::from_secs(pause)));
        network.cut(0, 1);
        write(&near, b"x");
        pass(&network, 13_000);
        network.heal(0, 1);
        assert_eq!(seconds_until(&network, || far.unread() == 1), expected);
    }
}

#[test]
fn a_machine_without_power_is_silent_until_the_timeouts() {
    let (network, near, far) = pair();
    network.power_off(1);
    drop(far);
    let dialling = network.connect(0, 0, address());
    assert_eq!(seconds_until(&network, || dialling.is_hung_up()), 127);
    write(&near, b"x");
    assert_eq!(seconds_until(&network, || near.is_hung_up()) / 60, 15);
    assert_eq!(read(&near, 1), Err(ErrorKind::TimedOut));
}

#[test]
fn a_rebooted_machine_resets_old_connections_and_takes_a_repeated_syn() {
    let (network, near, _far) = pair();
    let old = network.listen(1, 1, address()).unwrap();
    network.power_off(1);
    write(&near, b"x");
    let dialling = network.connect(0, 0, address());
    pass(&network, 1500);
    network.power_on(1);
    let _new = network.listen(1, 2, address()).unwrap();
    drop(old);
    pass(&network, 2000);
    assert_eq!(read(&near, 1), Err(ErrorKind::ConnectionReset));
    assert_eq!(dialling.peer_addr().unwrap(), address());
}

#[test]
fn probes_keep_a_connection_while_the_peer_responds() {
    for bytes in [0, 1 << 20] {
        let (network, near, _far) = pair();
        near.set(SocketOption::Keepalive(Duration::from_secs(30)));
        write(&near, &vec![0; bytes]);
        pass(&network, HOUR);
        assert!(!near.is_hung_up() && !near.info().awaits_ack);
        network.set_frozen(1, true);
        seconds_until(&network, || near.info().awaits_ack);
        assert!(seconds_until(&network, || near.is_hung_up()) >= 240);
    }
}

#[test]
fn an_exit_delivers_the_output_and_disables_the_handles() {
    let (network, near, far) = pair();
    network.cut(0, 1);
    write(&near, b"last");
    network.close_all(0);
    network.heal_all();
    near.set(SocketOption::ResetOnClose);
    drop(near);
    pass(&network, 1000);
    assert_eq!(read(&far, 9).unwrap(), b"last");
    assert_eq!(read(&far, 9).unwrap(), b"");
}

#[test]
fn every_waiting_task_is_woken_once() {
    #[derive(Default)]
    struct Counter(AtomicU32);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    let (network, near, far) = pair();
    let counters: [Arc<Counter>; 2] = Default::default();
    let wakers = counters.clone().map(Waker::from);
    for waker in [&wakers[0], &wakers[1], &wakers[0], Waker::noop()] {
        assert!(
            far.poll_readable(&mut Context::from_waker(waker))
                .is_pending()
        );
    }
    write(&near, b"x");
    pass(&network, 1);
    assert_eq!(
        counters.map(|counter| counter.0.load(Ordering::Relaxed)),
        [1, 1]
    );
}

#[test]
fn a_retransmission_counts_as_one_segment() {
    let (network, near, _far) = pair();
    network.cut(0, 1);
    write(&near, &[0; 10_000]);
    pass(&network, 300);
    assert_eq!(network.bytes_sent(0, 1), 10_000 + 1448);
}

#[test]
fn a_slow_line_limits_the_rate_and_delays_other_connections_by_its_queue() {
    for (machine, way) in [(0, Way::Out), (1, Way::In), (1, Way::Both)] {
        let (network, near, far) = pair();
        let listener = network.listen(1, 1, ([127, 0, 0, 1], 5001).into()).unwrap();
        let line = SlowLine::new(way, 160).with_queue(Duration::from_secs(2));
        network.set_line(machine, Some(line));
        assert_eq!(write(&near, &vec![0; 120_000]), 120_000);
        pass(&network, 1000);
        let other = network.connect(0, 0, listener.local_addr());
        let is_connected = || other.poll_connected(&mut cx()).is_ready();
        assert_eq!(seconds_until(&network, is_connected), 1);
        pass(&network, 5000 - network.now().as_millis() as u64);
        assert!((90_000..100_000).contains(&far.unread()), "{way:?}");
        assert_eq!(seconds_until(&network, || far.unread() == 120_000), 1);

        network.set_line(machine, None);
        read(&far, 120_000).unwrap();
        write(&near, &vec![0; 120_000]);
        pass(&network, 50);
        assert_eq!(far.unread(), 120_000);
    }
}
