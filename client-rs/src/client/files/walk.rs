//! Visits the files of a collection, without listing all their chunks.
//!
//! Why: a node reads the values also for a listing of keys. So pages are short, and the walk skips
//! from one upload to the next.

use std::collections::{BTreeSet, VecDeque};

use super::format::{FileKey, upload_prefix};
use crate::client::Scan;
use crate::error::Error;

/// The keys with one stem.
pub(super) struct StemKeys {
    pub(super) stem: String,
    pub(super) has_manifest: bool,
    pub(super) uploads: BTreeSet<String>,
}

/// A walk through the keys of a scan.
pub(super) struct Walk {
    /// The scan of the next page; `None` at the end.
    scan: Option<Scan>,
    /// The stems that were seen and not returned yet. The next page can add to the last one.
    seen: VecDeque<StemKeys>,
}

impl Walk {
    pub(super) fn new(scan: Scan) -> Self {
        Self { scan: Some(scan.keys_only().page_rows(PAGE_KEYS)), seen: VecDeque::new() }
    }

    pub(super) async fn next(&mut self) -> Result<Option<StemKeys>, Error> {
        while self.seen.len() < 2
            && let Some(scan) = self.scan.take()
        {
            let page = scan.page().await?;
            for key in page.rows.iter().filter_map(|row| FileKey::parse(&row.key)) {
                self.note(&key);
            }

            let Some(cursor) = page.cursor else { break };
            self.scan = Some(match page.rows.last().and_then(|row| FileKey::parse(&row.key)) {
                // `~` sorts after all hex digits.
                Some(FileKey { stem, upload: Some(upload) }) => {
                    scan.cursor(None).from(upload_prefix(stem, upload) + "~")
                }
                _ => scan.cursor(cursor),
            });
        }
        Ok(self.seen.pop_front())
    }

    fn note(&mut self, key: &FileKey<'_>) {
        let upload = key.upload.map(str::to_owned);
        match self.seen.back_mut() {
            Some(last) if last.stem == key.stem => last.uploads.extend(upload),
            // A manifest sorts before its chunks.
            _ => self.seen.push_back(StemKeys {
                stem: key.stem.to_owned(),
                has_manifest: upload.is_none(),
                uploads: upload.into_iter().collect(),
            }),
        }
    }
}

/// Keys in one request. More would read more chunks in vain, and fewer need more round trips.
const PAGE_KEYS: u32 = 16;
