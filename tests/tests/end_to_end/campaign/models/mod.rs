//! The programs around the cluster.

pub(super) mod gateway;
pub(super) mod other_team;
pub(super) mod server;
mod stream;
mod users;

use switchyard_tests::simulation;

/// The main function of a simulated process that does `work`.
pub(super) fn main(work: impl Future<Output = ()> + Send + 'static) -> u8 {
    simulation::block_on(async { tokio::spawn(work).await }).map_or(1, |()| 0)
}
