//! Lifetimes of values: the default of a keyspace, and the rules of expiring keyspaces.
//!
//! Shape: in an expiring keyspace every write, also a delete, is one dated register value that
//! expires within `ttl_max_s`. So all values that a write can hide expire soon after it, and then
//! its row is not needed any more.
//! Source: docs/design/data-model.md#expiring-keyspaces.
//! Invariant: a value that `check_delta` accepts has expired at the `row_end` of every value that
//! wins over it.

use super::KeyspaceSpec;
use crate::error::RequestError;
use crate::object::{MARKER_FIELD, Object, Operation, PatchError, Value};
use crate::time::WallTime;

impl KeyspaceSpec {
    /// Prepares an operation for binding at `wall`. A value without an expiry gets the keyspace's
    /// `ttl_s`. In an expiring keyspace, a delete becomes a put of a value that has expired. Under
    /// `siblings`, the values of a patch replace those that were seen.
    ///
    /// # Errors
    /// `BadRequest`: the operation names the field of the marker.
    /// In an expiring keyspace, `BadRequest`: the operation is not for a register. `Limit`: the
    /// value would live too long.
    pub fn prepare(&self, operation: &mut Operation, wall: WallTime) -> Result<(), RequestError> {
        if matches!(operation, Operation::MapUpdate { field, .. } | Operation::MapRemove { field } if field == MARKER_FIELD)
        {
            return Err(PatchError::InvalidPart.into());
        }
        if let Operation::Patch(patch) = operation
            && !self.conflict().is_lww()
        {
            patch.replace_siblings();
        }

        operation.expire_by_default(self.ttl_s().map(|ttl_s| after(wall, ttl_s)));
        let Some(ttl_max_s) = self.ttl_max_s() else { return Ok(()) };
        if matches!(operation, Operation::Delete) {
            *operation = Operation::Put { value: Value::emptied() };
        }
        check(
            operation.value().filter(|_| {
                !matches!(operation, Operation::MapUpdate { .. } | Operation::Patch(_))
            }),
            wall,
            ttl_max_s,
        )
    }

    /// Prepares an operation that a node will bind at `wall`, and checks all that `check_delta`
    /// would.
    ///
    /// # Errors
    /// As for `check_delta`.
    pub fn prepare_at_node(
        &self,
        operation: &mut Operation,
        wall: WallTime,
    ) -> Result<(), RequestError> {
        self.prepare(operation, wall)?;
        if let Operation::Patch(patch) = operation {
            patch.check()?;
        }
        if operation.values().into_iter().any(Value::outlasts_its_expiry) {
            Err(cannot_expire())
        } else {
            Ok(())
        }
    }

    /// Checks that a bound delta may be written to this keyspace.
    ///
    /// # Errors
    /// As for `prepare`. In every keyspace, `BadRequest`: a value has an expiry, and a content type
    /// that cannot expire.
    pub fn check_delta(&self, delta: &Object) -> Result<(), RequestError> {
        if delta.outlasts_an_expiry() {
            return Err(cannot_expire());
        }
        self.ttl_max_s().map_or(Ok(()), |ttl_max_s| {
            check(delta.only_value(), delta.hlc_max().wall(), ttl_max_s)
        })
    }
}

/// Returns when a row of an expiring keyspace can be removed. Many rows end at the same time, which
/// is the end of a *slot*: an eighth of `ttl_max_s`. A row without a value ends at once.
#[must_use]
pub fn row_end(object: &Object, ttl_max_s: u32) -> WallTime {
    let Some(value) = object.only_value() else { return WallTime(0) };
    let hidden_expire_at =
        after(object.hlc_max().wall(), ttl_max_s.saturating_add(2 * TOLERANCE_S));
    let end = value.expires_at.map_or(u64::MAX, |at| at.max(hidden_expire_at).0);
    let slot_ms = u64::from(ttl_max_s / SLOTS_COUNT).max(1) * 1_000;
    WallTime(end.div_ceil(slot_ms).saturating_mul(slot_ms))
}

fn cannot_expire() -> RequestError {
    let reason =
        "a value cannot expire if its content type begins with `~` or a later character".into();
    RequestError::BadRequest { reason }
}

fn check(value: Option<&Value>, written_at: WallTime, ttl_max_s: u32) -> Result<(), RequestError> {
    let Some(expires_at) = value.and_then(|value| value.expires_at) else {
        let reason = "an expiring keyspace takes only register values that expire".into();
        return Err(RequestError::BadRequest { reason });
    };
    if expires_at <= after(written_at, ttl_max_s.saturating_add(TOLERANCE_S)) {
        return Ok(());
    }
    let actual = (expires_at.0 - written_at.0).div_ceil(1_000);
    Err(RequestError::Limit { limit: "ttl_max".into(), actual, max: ttl_max_s.into() })
}

fn after(wall: WallTime, seconds: u32) -> WallTime {
    WallTime(wall.0.saturating_add(1_000 * u64::from(seconds)))
}

/// Seconds by which a value may live longer than `ttl_max_s`, because two clocks can set its expiry
/// and its date.
const TOLERANCE_S: u32 = 30;
/// Slots in `ttl_max_s`. With more, rows leave sooner and in smaller groups.
const SLOTS_COUNT: u32 = 8;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::causality::Dot;
    use crate::client::{KeyspaceKind, KeyspaceLayout, QuorumMode};
    use crate::id::Actor;
    use crate::object::{Conflict, Mint, Patch, bind};
    use crate::time::Hlc;

    const SPEC: KeyspaceSpec = KeyspaceSpec::new(
        KeyspaceLayout::Key,
        KeyspaceKind::Merging {
            conflict: Conflict::Lww,
            quorum: QuorumMode::Strict,
            ttl_max_s: Some(80),
        },
    )
    .with_ttl(Some(60));

    fn put(expires_at: Option<u64>) -> Operation {
        Operation::Put { value: Value { expires_at: expires_at.map(WallTime), ..Value::json("1") } }
    }

    fn bound(operation: &Operation, wall: u64) -> Object {
        let hlc = Hlc::default().next_write(WallTime(wall));
        bind(
            operation,
            &Mint { dot: Dot { actor: Actor(1), n: 1 }, prev: 0, hlc, total: None },
            &Object::default(),
        )
        .unwrap()
    }

    #[test]
    fn an_expiring_keyspace_takes_only_registers_that_expire_in_time() {
        let nested =
            Operation::MapUpdate { field: "f".into(), operation: Box::new(put(Some(2_000))) };
        let cases = [
            (put(Some(81_000)), Ok(())),
            (put(Some(200_000)), Err("limit")),
            (Operation::Enable, Err("bad_request")),
            (nested, Err("bad_request")),
            (Operation::Patch(Patch::whole(Vec::new()).unwrap()), Err("bad_request")),
        ];
        for (mut operation, expected) in cases {
            assert_eq!(
                SPEC.check_delta(&bound(&operation, 1_000)).map_err(|error| error.code()),
                expected
            );
            assert_eq!(
                SPEC.prepare(&mut operation, WallTime(1_000)).map_err(|error| error.code()),
                expected
            );
        }
    }

    #[test]
    fn a_delete_and_a_value_without_an_expiry_must_be_prepared() {
        for mut operation in [Operation::Delete, put(None)] {
            assert!(SPEC.check_delta(&bound(&operation, 1_000)).is_err());
            SPEC.prepare(&mut operation, WallTime(1_000)).unwrap();
            let delta = bound(&operation, 1_000);
            assert!(
                SPEC.check_delta(&delta).is_ok()
                    && delta.is_absent(Conflict::Lww, WallTime(61_000))
            );
        }
    }

    proptest! {
        #[test]
        fn a_row_ends_only_after_all_values_that_it_can_hide(at in 1..90_000u64, lives in 0..150_000u64, gap in 0..9_000u64) {
            let hidden = bound(&put(Some(at + lives)), at);
            prop_assume!(SPEC.check_delta(&hidden).is_ok());
            let end = row_end(&bound(&Operation::Put { value: Value::emptied() }, at + gap), 80);
            prop_assert!(hidden.is_absent(Conflict::Lww, end));
            prop_assert!(end.0 <= at + gap + 150_000 && end.0.is_multiple_of(10_000));
        }
    }
}
