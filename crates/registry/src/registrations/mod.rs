//! The names that the components of this node hold: what is wanted against what the table has.

mod desired_rows;
#[cfg(test)]
mod desired_rows_test;
mod expected;
mod reconciler;

pub(crate) use self::expected::ExpectedDomains;
pub(crate) use self::reconciler::Reconciler;
pub use desired_rows::RegistrationError;
