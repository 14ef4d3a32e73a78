//! The rows of an export, page by page.
//!
//! A whole keyspace is read partition by partition, because each page then costs the work of one
//! partition and not of all. Anything less is a single scan, which can use an index.

use serde::{Deserialize, Serialize};
use shoal_client::{Cursor, Error, Keyspace, Page, Row, Scan};
use shoal_protocol::client::Row as EncodedRow;
use shoal_protocol::id::PARTITIONS_COUNT;

use super::Args;
use crate::bulk::whole_scan::WholeScan;
use crate::terminal::failure::Failure;

/// The scans of an export, which are read one after the other.
pub(super) struct ExportSource {
    scans: Vec<Scan>,
    /// See the fields of `WholeScan`.
    can_list: bool,
    is_one_collection: bool,
}

/// A place between two pages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct ExportPlace {
    /// The index of a scan.
    scan: usize,
    /// `None` at the beginning of the scan.
    cursor: Option<String>,
}

/// A pass through the rows.
pub(super) struct ExportPages<'a> {
    source: &'a ExportSource,
    /// Where the next page begins.
    pub(super) place: ExportPlace,
    /// The scan of the last page.
    scan: Option<WholeScan>,
}

impl ExportSource {
    pub(super) fn new(args: &Args, keyspace: &Keyspace) -> Result<Self, Failure> {
        let is_whole = args.rows.is_whole_keyspace() && !args.filter.is_given();
        let is_one_collection = args.rows.is_one_collection();
        let mut scans = if is_whole {
            let partitions = (0..PARTITIONS_COUNT).map(|index| keyspace.scan_partition(index));
            partitions.map(|scan| args.rows.narrow(scan)).collect()
        } else if is_one_collection && args.filter.is_given() {
            // A range condition would sort by its field. In the order of the keys, a query needs no
            // index at any size, and a row that changes meanwhile cannot come twice.
            vec![args.rows.scan_in(keyspace)?.filter(args.filter.read()?).order("__key__")]
        } else {
            vec![args.rows.scan_in(keyspace)?.filter(args.filter.read()?)]
        };
        if args.plain || args.csv {
            scans = scans.into_iter().map(Scan::dated).collect();
        }

        let can_list = is_whole && !keyspace.info().spec.kind.has_votes();
        Ok(Self { scans, can_list, is_one_collection })
    }

    pub(super) const fn pages_from(&self, place: ExportPlace) -> ExportPages<'_> {
        ExportPages { source: self, place, scan: None }
    }
}

impl ExportPages<'_> {
    /// Returns the next page; `None` after the last one.
    pub(super) async fn next(&mut self) -> Result<Option<Page<EncodedRow>>, Error> {
        let Some(rows) = self.source.scans.get(self.place.scan) else { return Ok(None) };
        let scan = match self.scan.take().filter(|_| self.place.cursor.is_some()) {
            Some(continued) => continued,
            None => {
                let cursor = self.place.cursor.as_deref().map(str::parse::<Cursor>).transpose();
                let mut scan = WholeScan::new(rows.clone(), cursor.map_err(Error::Request)?);
                scan.can_list = self.source.can_list;
                scan.is_one_collection = self.source.is_one_collection;
                scan
            }
        };
        let page = self.scan.insert(scan).page().await?;

        self.place.cursor = page.cursor.as_ref().map(ToString::to_string);
        if page.cursor.is_none() {
            self.place.scan += 1;
        }
        Ok(Some(page))
    }

    /// Decodes the rows of the last page, one at a time.
    pub(super) fn decode(&self, rows: Vec<EncodedRow>) -> impl Iterator<Item = Result<Row, Error>> {
        self.scan.as_ref().map(|scan| scan.saved(rows)).into_iter().flatten()
    }
}
