//! The signals that the connector passes on to its command.

use std::io;
use std::task::Context;

use rustix::process::Signal;

use crate::process::SignalReceiver;

pub(super) struct ForwardedSignals(Vec<(Signal, SignalReceiver)>);

impl ForwardedSignals {
    /// From now on these signals do not end the process, even if the result is dropped.
    pub(super) fn install() -> io::Result<Self> {
        let all = [Signal::HUP, Signal::USR1, Signal::USR2].into_iter();
        let all = all.map(|signal| Ok((signal, SignalReceiver::install(signal)?)));
        all.collect::<io::Result<_>>().map(Self)
    }

    /// The next signal that has arrived. Without one, `cx` is woken when it does.
    pub(super) fn take(&mut self, cx: &mut Context<'_>) -> Option<Signal> {
        self.0
            .iter_mut()
            .find_map(|(signal, arrivals)| arrivals.poll_recv(cx).is_ready().then_some(*signal))
    }
}
