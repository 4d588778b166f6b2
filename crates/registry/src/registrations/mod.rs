//! The names that the components of this node hold: what is wanted against what the table has.

mod error;
mod expected;
mod holdings;
#[cfg(test)]
mod holdings_test;
mod reconciler;

pub use self::error::RegistrationError;
pub(crate) use self::expected::Expected;
pub(crate) use self::reconciler::Reconciler;
