//! The programs around the cluster.

pub(super) mod bots;
pub(super) mod gateway;
pub(super) mod other_team;
mod stream;
pub(super) mod users;

use switchyard_tests::simulation;

/// The main function of a simulated process that does `work`, which returns the exit code.
pub(super) fn main(work: impl Future<Output = u8> + Send + 'static) -> u8 {
    simulation::block_on(async { tokio::spawn(work).await }).unwrap_or(1)
}
