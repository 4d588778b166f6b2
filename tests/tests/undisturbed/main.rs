//! Tests that measure time and memory. Other tests would distort the results, so these run one at a
//! time, in their own program.

mod doors;
mod greed;
mod namespaces;
mod stalled;
mod usage;
mod waiting;

use parking_lot::{Mutex, MutexGuard};

/// Waits until no other of these tests runs, and blocks them until the guard is dropped.
fn undisturbed() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}
