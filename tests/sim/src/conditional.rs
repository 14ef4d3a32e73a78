//! Checks of conditional writes and locks, by the responses that clients got.
//!
//! Shape: `history` draws calls and records their responses, and `checker` decides whether the
//! calls of a key are linearizable. `callers` send the calls in virtual time. Three worlds use
//! them: `model` (proposers and replicas alone), `crate::cluster` (whole nodes) and
//! `shoal_e2e::chaos` (real processes). `transactions` records calls on several keys.
//! Source: docs/design/conditional-writes.md#rules.

pub(crate) mod callers;
mod checker;
pub mod history;
pub mod model;
pub(crate) mod transactions;
