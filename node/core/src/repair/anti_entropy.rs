//! Anti-entropy: finds the differences between two replicas with Merkle trees, and merges them.
//!
//! n1 and n2 both hold a partition, and n2 has missed one write among a million rows. Sending all
//! rows to find it would be absurd. So each node keeps a tree of hashes over ranges of its keys. If
//! the roots are equal, so are all rows. If not, n1 descends into the ranges whose hashes differ,
//! until it reaches the rows. The cost follows the differences, not the amount of data.
//!
//! ```text
//!  n1, which began the exchange                          n2
//!  ---- "snapshot your rows, and send the root" ---------->    exchange
//!  <--- a root that differs from n1's ---------------------
//!  ---- n1's hashes of all ranges below the root --------->    walk, once for each level
//!  <--- n2's ranges whose hashes are not among them -------
//!  ---- n1's hashes of the rows in these ranges ---------->    walk, level 0
//!  <--- n2's other rows, and which hashes it has found ----
//!  ---- what n2 lacks ------------------------------------>    objects
//! ```
//!
//! # Where to read
//!
//! 1. `schedule` chooses a peer and the partitions to compare with it.
//! 2. `exchange` compares their roots, in a snapshot of each side (a *cut*).
//! 3. `walk` descends one pair of trees, a `page` of ranges at a time. **Start here.**
//! 4. `objects` merges the rows that differ, on both sides.
//!
//! `serve` is the side that responds. `driving` and `planning` connect exchanges with
//! `super::Repair`, `step` has their shared types, and `yielding` slows them down for clients.
//!
//! # Source, and differences
//!
//! This is Dynamo §4.7, with these differences:
//!
//! - The bounds of ranges follow from the rows. Where both sides have the same rows, they have the
//!   same ranges, but a row that only one side has can add a bound. So the nodes do not compare
//!   "child 3 with child 3". One sends its hashes, and the other names its own ranges that are not
//!   among them.
//! - Both sides compare snapshots of about the same moment. Otherwise every write that arrives
//!   during a walk would look like a difference.
//! - The transfer of a partition to a new holder is the same walk, against an empty tree.
//!   Rebalancing and tombstone GC thus rest on one proof, which `walk` states.
//!
//! See also docs/design/repair.md#anti-entropy, and docs/design/storage.md#merkle-tree for the
//! tree.

mod driving;
pub(crate) mod exchange;
mod objects;
mod page;
mod planning;
pub(crate) mod schedule;
pub(crate) mod serve;
pub(crate) mod step;
mod walk;
pub(crate) mod yielding;
