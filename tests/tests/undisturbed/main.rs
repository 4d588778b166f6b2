//! What is measured: time and memory, which other tests on the same machine would take. One after the
//! other, in a program of their own.

mod doors;
mod greed;
mod namespaces;
mod stalled;
mod usage;
mod waiting;

use parking_lot::{Mutex, MutexGuard};

/// Waits until no other of these tests runs, and keeps them waiting for as long as the answer lives.
fn undisturbed() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}
