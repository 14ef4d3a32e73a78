//! What transactions leave in the `Ledger` of a key: an intent in each of their keys, and a record
//! in their anchor.
//!
//! Source: docs/design/transactions.md#state.
//! Invariant: clients see neither.

use serde::{Deserialize, Serialize};

use super::{ActionResult, UnmetAction};
use crate::address::Place;
use crate::conditional::{IdempotencyKey, Stamp, Version};
use crate::object::Value;

/// A prepared action. No other write changes the key until it is resolved.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteIntent {
    /// Its transaction and its version.
    pub name: IntentName,
    /// What a commit makes of the key; `None` for a check or a get.
    pub write: Option<PendingWrite>,
}

/// All that another request needs to *settle* an intent: to apply or drop it, as its transaction
/// has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntentName {
    /// The key that keeps the record.
    pub anchor: Place,
    /// The name of the record.
    pub idempotency_key: IdempotencyKey,
    /// The attempt that has prepared the key.
    pub attempt: AttemptId,
    /// When the transaction reached its coordinator. The earlier one wins a conflict.
    pub arrived: Stamp,
    /// The ballot that `Prepare` has taken. A committed write gets it as its version.
    pub version: Version,
}

/// The content of a key after a commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingWrite {
    /// The value, with its expiry; `None` for a delete.
    pub value: Option<Value>,
    /// The greatest fencing token.
    pub fence: Version,
    /// The result of an addition.
    pub number: Option<i64>,
}

/// One try to prepare all keys: the ballot that its `Begin` has taken at the anchor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AttemptId(pub u64);

/// How long a coordinator asks others to leave its attempt alone. Each counts from the moment at
/// which it has found the attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptTimeouts {
    /// For blocked requests, if it is above `intent_patience`. It grows with each abort, so that a
    /// slow transaction gets through.
    pub blocking_ms: u64,
    /// For recovery: the time until the coordinator's deadline.
    pub recovery_ms: u64,
}

impl AttemptTimeouts {
    /// Asks for no more than the usual patience.
    pub const NONE: Self = Self { blocking_ms: 0, recovery_ms: 0 };
}

/// The one place at which a transaction is decided. An aborted attempt leaves none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionRecord {
    /// The transaction.
    pub idempotency_key: IdempotencyKey,
    /// See `Transaction::digest`.
    pub digest: u32,
    /// How far it has come.
    pub state: RecordState,
}

/// The states of a record. A busy key stores many, so the names have one letter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordState {
    /// An attempt prepares the keys. Any request may abort it.
    #[serde(rename = "P")]
    Pending {
        /// The attempt.
        attempt: AttemptId,
        /// As in its `Begin`.
        coordinator: u64,
        /// As in its `Begin`.
        timeouts: AttemptTimeouts,
    },
    /// The transaction has taken effect. Some keys may still have their intents.
    #[serde(rename = "C")]
    Committed {
        /// The attempt.
        attempt: AttemptId,
        /// One for each action.
        keys: Vec<PreparedKey>,
    },
    /// All intents of the committed attempt are resolved. The results have no values.
    #[serde(rename = "F")]
    Finished(Vec<ActionResult>),
    /// No attempt will commit. Without an unmet action, the reason is `conflict`.
    #[serde(rename = "R")]
    Refused(Vec<UnmetAction>),
}

/// A key of a committed transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparedKey {
    /// The key.
    pub place: Place,
    /// The version of its intent.
    pub intent: Version,
    /// The result of its action, without a value.
    pub result: ActionResult,
}

impl RecordState {
    /// Returns whether the record is pending or committed. Such a record is neither dropped nor
    /// purged.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self, Self::Pending { .. } | Self::Committed { .. })
    }
}
