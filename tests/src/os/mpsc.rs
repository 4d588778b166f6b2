//! An unbounded channel between threads.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, SendError, TryRecvError};
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;

use crate::simulation;

/// The sending end of a [`channel`].
#[derive(Debug, Clone)]
pub struct Sender<T> {
    values: mpsc::Sender<T>,
    receiver: Arc<Mutex<Waker>>,
}

/// The receiving end of a [`channel`].
#[derive(Debug)]
pub struct Receiver<T> {
    values: mpsc::Receiver<T>,
    waker: Arc<Mutex<Waker>>,
}

/// Creates a channel.
#[must_use]
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, values) = mpsc::channel();
    let waker = Arc::new(Mutex::new(Waker::noop().clone()));
    let sender = Sender {
        values: sender,
        receiver: Arc::clone(&waker),
    };
    (sender, Receiver { values, waker })
}

impl<T> Sender<T> {
    /// Queues `value`.
    ///
    /// # Errors
    ///
    /// When the receiver is gone.
    pub fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.values.send(value)?;
        self.receiver.lock().wake_by_ref();
        Ok(())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.receiver.lock().wake_by_ref();
    }
}

impl<T> Receiver<T> {
    /// Waits for the next value.
    ///
    /// # Errors
    ///
    /// When none comes within `timeout`, or all senders are gone.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvTimeoutError> {
        if !simulation::is_active() {
            return self.values.recv_timeout(timeout);
        }
        let received = simulation::wait(Some(timeout), |cx| {
            self.waker.lock().clone_from(cx.waker());
            match self.values.try_recv() {
                Err(TryRecvError::Empty) => Poll::Pending,
                next => Poll::Ready(next.map_err(|_| RecvTimeoutError::Disconnected)),
            }
        });
        received.unwrap_or(Err(RecvTimeoutError::Timeout))
    }
}
