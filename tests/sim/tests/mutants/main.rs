//! Mutation tests: each breaks one rule on purpose, and searches for a history in which a checker notices.
//!
//! A search cannot be sampled, so plain `cargo test` leaves this program out. `scripts/test` runs it.

mod conditional;
mod gc;
mod histories;
mod stories;
