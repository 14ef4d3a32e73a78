//! What the tests of all crates share. This crate has no dependencies, so that any crate can use
//! it.

pub mod fields;
pub mod ports;
pub mod tier;
