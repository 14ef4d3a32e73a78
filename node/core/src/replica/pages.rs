//! The response to a scan: rows with their objects, or their summaries.
//!
//! Invariant: a page with damaged rows is refused, because without these rows it would look
//! complete.

use std::sync::Arc;

use shoal_protocol::address::Place;
use shoal_protocol::arena::RowNames;
use shoal_protocol::frame::PAGE_OBJECT_BYTES_MAX;
use shoal_protocol::id::Tenant;
use shoal_protocol::peer::{PageRun, PeerResponse, PeerScan, Refusal, Summarizer};
use shoal_storage::{ScanPage, ScanRow};

use super::serving::RequestContext;
use super::{Replica, losses, refuse};

/// A scan whose page the store is reading.
#[derive(Debug)]
pub(super) struct RunningScan<T> {
    pub(super) from: T,
    pub(super) tenant: Option<Tenant>,
    pub(super) request: PeerScan,
    /// `None` if the response has the rows themselves.
    pub(super) summarizer: Option<Arc<Summarizer>>,
}

impl<T: Clone> Replica<T> {
    /// Asks the store for a page. The response is made when the page arrives.
    pub(super) fn scan(&mut self, cx: RequestContext<'_, T>, scan: &PeerScan) {
        // Without the key of the digests, the coordinator gets rows in place of summaries.
        let summarizer = match (&scan.summarize, self.store.digest_key()) {
            (Some(summarize), Some(key)) if !scan.keys_only => {
                match Summarizer::new(summarize, key) {
                    Ok(summarizer) => Some(Arc::new(summarizer)),
                    Err(refusal) => return cx.out.push(refuse(cx.from, refusal)),
                }
            }
            // A plain scan reads one partition.
            _ if !scan.further.is_empty() => {
                return cx.out.push(refuse(cx.from, Refusal::NotSynced));
            }
            _ => None,
        };
        let id = match summarizer.clone() {
            Some(summarizer) => self.store.examine(scan, summarizer, &mut self.store_effects),
            None => self.store.scan(scan, &mut self.store_effects),
        };

        self.charge(cx.tenant, scan.further.len() * PARTITION_BYTES);

        let request = scan.clone();
        self.scans
            .insert(id, RunningScan { from: cx.from, tenant: cx.tenant, request, summarizer });
        if let Some(tenant) = cx.tenant {
            self.scheduler.scan_began(tenant);
        }
    }
}

/// Returns the page in the form that `request` asks for.
pub(super) fn response(
    request: &PeerScan,
    summarizer: Option<&Summarizer>,
    page: ScanPage,
) -> PeerResponse {
    if request.keys_only {
        return losses::keys(&page);
    }
    let Some(summarizer) = summarizer else { return rows(page) };
    let mut page = match servable(page) {
        Ok(page) => page,
        Err(response) => return *response,
    };

    let mut runs = Vec::with_capacity(page.rows.len());
    for ScanRow { key, object, examined, .. } in &mut page.rows {
        let (collection, key) = key.names();
        let examined = examined.take().expect("a scan with a summarizer examines each row");
        runs.push(PageRun { collection, key, object, examined });
    }
    summarizer.response(request, runs, page.finished)
}

/// Returns the part of a page that can be served, or else the response that says why there is none.
/// A page ends before a row that is too large for it, and such a row is only named.
fn servable(mut page: ScanPage) -> Result<ScanPage, Box<PeerResponse>> {
    if !page.damaged.is_empty() || page.may_lack_rows {
        return Err(Box::new(PeerResponse::Refused(Refusal::NotSynced)));
    }
    match page.rows.iter().position(|row| row.object_bytes() > PAGE_OBJECT_BYTES_MAX as usize) {
        Some(0) => {
            let Place { collection, key, .. } = page.rows[0].key.place();
            let bytes = u32::try_from(page.rows[0].object_bytes()).unwrap_or(u32::MAX);
            return Err(Box::new(PeerResponse::TooLarge { key, bytes, collection }));
        }
        Some(count) => {
            page.rows.truncate(count);
            page.finished = false;
        }
        None => {}
    }
    Ok(page)
}

/// Returns the rows with their objects.
pub(super) fn rows(page: ScanPage) -> PeerResponse {
    let page = match servable(page) {
        Ok(page) => page,
        Err(response) => return *response,
    };

    let mut names = RowNames::default();
    let row = |row: ScanRow| {
        let (collection, key) = row.key.names();
        let (collection, key) = names.alloc(&collection, key);
        (collection, key, row.object)
    };
    PeerResponse::Rows { rows: page.rows.into_iter().map(row).collect(), finished: page.finished }
}

/// Bytes that are charged for the search in each further partition. Guess: those of a large row.
const PARTITION_BYTES: usize = 2 << 10;
