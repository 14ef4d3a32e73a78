//! The response to a scan: rows with their objects, or their summaries.
//!
//! Invariant: a page with damaged rows is refused, because without these rows it would look complete.

use bytes::Bytes;
use shoal_protocol::address::Place;
use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::id::Tenant;
use shoal_protocol::object::{Digest, DigestKey};
use shoal_protocol::peer::{PeerResponse, PeerScan, Refusal, RowSummary};
use shoal_storage::{ScanPage, ScanRow};

use super::losses;

/// A scan whose page the store is reading.
#[derive(Debug)]
pub(super) struct RunningScan<T> {
    pub(super) from: T,
    pub(super) tenant: Option<Tenant>,
    pub(super) request: PeerScan,
}

/// Returns the page in the form that `request` asks for.
pub(super) fn response(request: &PeerScan, page: ScanPage, digest_key: Option<&DigestKey>) -> PeerResponse {
    if request.keys_only {
        return losses::keys(&page);
    }
    let response = rows(page);
    let summarize = request.summarize.filter(|summarize| response.shown_bytes() > summarize.above_bytes as usize);
    let (PeerResponse::Rows { rows, finished }, Some(summarize), Some(digest_key)) = (&response, summarize, digest_key)
    else {
        return response;
    };

    let summary = |(collection, key, object): &(Bytes, Bytes, Bytes)| {
        let place = Place { keyspace: request.keyspace, collection: collection.clone(), key: key.clone() };
        let summary = RowSummary {
            digest: Digest::of_encoded(digest_key, &place, object),
            bytes: u32::try_from(object.len()).unwrap_or(u32::MAX),
            may_be_live: summarize.may_be_live(object),
        };
        (place.collection, place.key, summary)
    };
    PeerResponse::Summaries { rows: rows.iter().map(summary).collect(), finished: *finished }
}

/// Returns the rows with their objects. A page ends before a row that is too large for it, and such a row is only named.
pub(super) fn rows(mut page: ScanPage) -> PeerResponse {
    if !page.damaged.is_empty() || page.may_lack_rows {
        return PeerResponse::Refused(Refusal::NotSynced);
    }
    match page.rows.iter().position(|row| row.object.len() > PAGE_OBJECT_BYTES_MAX as usize) {
        Some(0) => {
            let Place { collection, key, .. } = page.rows[0].key.place();
            let bytes = u32::try_from(page.rows[0].object.len()).unwrap_or(u32::MAX);
            return PeerResponse::TooLarge { key, bytes, collection };
        }
        Some(count) => {
            page.rows.truncate(count);
            page.finished = false;
        }
        None => {}
    }

    let row = |row: ScanRow| {
        let Place { collection, key, .. } = row.key.place();
        (collection, key, row.object)
    };
    PeerResponse::Rows { rows: page.rows.into_iter().map(row).collect(), finished: page.finished }
}
