//! Tests merge and binding with random histories of one key. A simple model, the *ledger*, says
//! what each read must show.
//!
//! A history has replicas that crash, lose rows and refuse operations, sessions that send their
//! operations again to any replica, and a network that loses, repeats and reorders messages.
//! Objects, deltas and limits are those of `shoal_protocol::object`. Each state is kept together
//! with its `History`, the set of bindings that were merged into it. From this set alone, without
//! contexts, the ledger computes what a reader must see. Every state of a replica or a session is
//! compared with that.
//! Shape: one seed gives one history. A `Mutant` breaks one rule of
//! docs/design/data-model.md#binding on purpose, and the comparison must find it.

mod dice;
mod ledger;
mod marks;
mod profile;
mod replica;
mod session;
mod world;

pub use profile::Profile;

/// A deliberate violation of a rule of docs/design/data-model.md#binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A coordinator adds its whole context to a blind `lww` put.
    WholeContextPut,
    /// A replica that lost its row keeps its actor, and takes `prev` from the remaining context.
    PrevZeroAfterLostRow,
    /// A replica that lost its row keeps its actor, with `prev` = dot - 1.
    OldIncarnationAfterLostRow,
    /// A session binds a counter's total while the outcome of an earlier addition is unknown.
    EagerTotal,
    /// A replica sends a delta that it minted before the delta is synced, and keeps its actor after
    /// a crash.
    EarlyDelta,
    /// A replica refuses to merge a delta that exceeds a limit.
    LimitInMerge,
    /// A removal from a set or map adds the whole observed context to its delta.
    WholeContextRemove,
    /// A removal from a set or map removes only live content, not the earlier events that its actor
    /// has seen.
    ShownRemove,
}

/// The first broken promise of a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub fault: Fault,
    pub step: usize,
    /// What was seen, and what the ledger expected.
    pub detail: String,
}

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A state shows something other than the ledger expects.
    Read,
    /// Replicas differ after they have exchanged everything.
    Diverged,
    /// Merging the same deltas in another order gives another object, or decoding the object's
    /// bytes does.
    NotCanonical,
    /// An acknowledged operation is neither in the final state nor replaced.
    AckedLost,
    /// Content that an acknowledged operation replaced has reappeared.
    ReplacedIsBack,
    /// An operation that was reported refused has an effect.
    RefusedCounted,
    /// With right clocks, an `lww` value that was acknowledged before another acknowledged one
    /// began still wins.
    StaleWinner,
    /// Two operations have the same dot.
    DotReused,
}

/// Runs the history of `seed`.
///
/// # Errors
/// The first broken promise.
pub fn run(seed: u64, mutant: Option<Mutant>) -> Result<(), Finding> {
    let profile = Profile::ALL[(seed % Profile::ALL.len() as u64) as usize];
    world::World::new(seed, profile, mutant).run()
}

/// Returns the steps of the history of `seed` as text, one on each line.
#[must_use]
pub fn explain(seed: u64, mutant: Option<Mutant>) -> String {
    let profile = Profile::ALL[(seed % Profile::ALL.len() as u64) as usize];
    let mut world = world::World::new(seed, profile, mutant);
    world.trace = Some(Vec::new());
    let outcome = world.run();
    let lines = world.trace.unwrap_or_default().join("\n");
    format!("seed {seed}, {profile:?}, {mutant:?}\n{lines}\n{outcome:?}")
}
