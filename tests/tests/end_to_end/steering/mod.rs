//! What an operator does when something is wrong (contract A3, A6).

mod several_addresses;
