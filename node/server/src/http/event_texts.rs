//! The texts of the latest events, so that a change is written as JSON once for all its streams.
//!
//! Shape: the watches of a shared poll get the same buffer, so its address and the representation
//! find the text. All texts are dropped when they are too many, and when the second changes,
//! because values expire.
//! Invariant: a stream gets a text only for a row that it has read itself.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use shoal_client::WatchEvent;
use shoal_protocol::client::Row;
use shoal_protocol::time::WallTime;

use super::api::Representation;

#[derive(Default)]
pub(super) struct EventTexts(Mutex<KeptTexts>);

#[derive(Default)]
struct KeptTexts {
    second: u64,
    by_address: BTreeMap<TextKey, Arc<(Row, String)>>,
    bytes: usize,
}

/// The address of a row's buffer, and the form of its text.
type TextKey = (usize, Representation);

impl EventTexts {
    /// Returns the text of these events, if all of them were written before.
    pub(super) fn find(
        &self,
        representation: Representation,
        now: WallTime,
        events: &[WatchEvent],
    ) -> Option<String> {
        self.find_or_write(representation, now, events, |_| Err(())).ok()
    }

    /// Returns the text of these events, and calls `write` for those that are new.
    pub(super) fn find_or_write<E>(
        &self,
        representation: Representation,
        now: WallTime,
        events: &[WatchEvent],
        write: impl Fn(&WatchEvent) -> Result<String, E>,
    ) -> Result<String, E> {
        let mut all = String::new();
        let second = now.0 / 1_000;
        for event in events {
            let WatchEvent::Changed(row) = event else {
                all += &write(event)?;
                continue;
            };
            let key = (row.object.as_ptr().addr(), representation);
            if let Some(kept) = self.kept(second, key).filter(|kept| kept.0 == *row) {
                all += &kept.1;
            } else {
                let text = write(event)?;
                all += &text;
                self.keep(second, key, row, text);
            }
        }
        Ok(all)
    }

    fn kept(&self, second: u64, key: TextKey) -> Option<Arc<(Row, String)>> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.by_address.get(&key).filter(|_| kept.second == second).cloned()
    }

    fn keep(&self, second: u64, key: TextKey, row: &Row, text: String) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let bytes = ENTRY_BYTES + row.object.len() + text.len();
        if kept.second != second || kept.bytes + bytes > KEPT_BYTES_MAX {
            *kept = KeptTexts { second, ..KeptTexts::default() };
        }
        kept.bytes += bytes;
        kept.by_address.insert(key, Arc::new((row.clone(), text)));
    }
}

/// Memory of all texts and their rows, unless a single one is larger.
const KEPT_BYTES_MAX: usize = 4 << 20;
/// Counted for each text. The row of a listing can keep a larger buffer alive.
const ENTRY_BYTES: usize = 8 << 10;

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_text_serves_only_its_own_row_and_representation_and_only_for_a_moment() {
        let texts = EventTexts::default();
        let object = Bytes::from(vec![1]);
        let changed = |key: &'static str| {
            [WatchEvent::Changed(Row {
                collection: "c".into(),
                key: key.into(),
                object: object.clone(),
                context: None,
            })]
        };
        let event = changed("a");
        let other = changed("b");
        let record = Representation::Record;
        texts.find_or_write(record, WallTime(0), &event, |_| Ok::<_, ()>("text".into())).unwrap();
        assert_eq!(texts.find(record, WallTime(1), &event).as_deref(), Some("text"));
        assert_eq!(texts.find(record, WallTime(1), &other), None);
        assert_eq!(texts.find(record, WallTime(1_000), &event), None);
        assert_eq!(texts.find(Representation::Document, WallTime(1), &event), None);
    }
}
