use std::time::Duration;

/// How a listener supervises its instances. It complements [`ListenerConfig`](crate::ListenerConfig), which cannot gain
/// fields. Set it with [`ListenerHandle::set_instance_options`](crate::ListenerHandle::set_instance_options).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct InstanceOptions {
    /// An instance that stops replying to pings for this long is disconnected. Default: `None`, no pings.
    pub ping_timeout: Option<Duration>,
    /// Whether room joins are replayed to the instance that replaces another. Default: false.
    pub rejoin: bool,
}
