//! Completes a sloppy or weak write that could read no replica, before it is stored.
//!
//! Its numbers and arrays would otherwise show with all edits that their fields ever had. Only the
//! row tells which of these the present values have taken up, so each replica reads it for such a
//! delta. A fallback has no row, and keeps the delta as it is.
//!
//! Source: docs/design/fields.md#unread-values.

use bytes::Bytes;
use shoal_protocol::object::{Conflict, Object};
use shoal_protocol::peer::Refusal;
use shoal_storage::{RowKey, is_hint_partition};

use super::Replica;
use super::serving::{RequestContext, Unserved};
use crate::rules::Rule;

impl<T: Clone> Replica<T> {
    /// Lets a `delta` with unread values remove the edits that must not apply to them, and renews
    /// its `bytes`. The request may have to wait for the row.
    pub(super) fn complete_unread(
        &mut self,
        cx: &RequestContext<'_, T>,
        key: &RowKey,
        delta: &mut Object,
        bytes: &mut Bytes,
    ) -> Result<(), Unserved> {
        if !delta.has_unread_values() || is_hint_partition(cx.partition) {
            return Ok(());
        }

        let conflict = if self.store.is_lww(key) { Conflict::Lww } else { Conflict::Siblings };
        match cx.load(&mut self.store, key, &mut self.store_effects) {
            Ok(mut visible) if !Rule::UnreadValuesEndOldEdits.is_broken() => {
                delta.remove_edits_taken_up(visible.object(), conflict);
            }
            // A damaged row must not hold up the delivery of hints.
            Ok(_) | Err(Unserved::Refused(Refusal::NotSynced)) => {
                delta.remove_edits_taken_up(&Object::default(), conflict);
            }
            Err(unserved) => return Err(unserved),
        }
        *bytes = delta.encode();
        Ok(())
    }
}
