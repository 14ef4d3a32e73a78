//! Checks that the data of a keyspace stays in its regions.
//!
//! Rules: no node outside stores a row or a hint of it, or has its marker in any file. If the area
//! is confined, no message to or from such a node has the marker. A region counts as inside once an
//! operator has asked for it.

use shoal_protocol::id::KeyspaceId;
use shoal_protocol::region::Area;
use shoal_storage::{RowsEffect, StoreEffect, WalEffect};

use super::{Parcel, World};

/// The keyspace that is followed.
#[derive(Debug)]
pub(super) struct Residency {
    keyspace: KeyspaceId,
    area: Area,
    /// A text that only its keys or values have.
    marker: &'static str,
}

impl Residency {
    fn is_marked(&self, bytes: &[u8]) -> bool {
        let marker = self.marker.as_bytes();
        bytes.windows(marker.len()).any(|window| window[0] == marker[0] && window == marker)
    }
}

impl World {
    /// Changes the setting `region` for a node's next start. The machine stays where it is.
    pub fn set_region(&mut self, node: usize, region: &str) {
        self.hosts[node].config.region = region.into();
    }

    pub(in crate::cluster) fn follow_residency(
        &mut self,
        keyspace: KeyspaceId,
        area: Area,
        marker: &'static str,
    ) {
        self.residency = Some(Residency { keyspace, area, marker });
    }

    pub(in crate::cluster) fn allow_residency(&mut self, regions: &[&str]) {
        if let Some(residency) = &mut self.residency {
            residency.area.regions.extend(regions.iter().map(ToString::to_string));
        }
    }

    /// Checks each effect, because files are compressed, and hints are deleted again.
    pub(super) fn check_stored_inside(&mut self, node: usize, effect: &StoreEffect) {
        let Some(&Residency { keyspace, .. }) = self.barred_from(node) else { return };
        let is_stored = match effect {
            StoreEffect::Wal(WalEffect::Append(record)) => record.key.keyspace() == keyspace,
            StoreEffect::Rows(RowsEffect::Ingest(ingest)) => {
                ingest.rows.iter().any(|row| row.key.keyspace() == keyspace)
            }
            _ => false,
        };
        if is_stored {
            self.find("residency", format!("node {node} stores data of other regions"));
        }
    }

    pub(super) fn check_sent_inside(&mut self, parcel: &Parcel) {
        let barred = self.barred_from(parcel.from).or(self.barred_from(parcel.to));
        if barred.is_some_and(|residency| {
            residency.area.is_confined && residency.is_marked(&parcel.bytes)
        }) {
            self.find(
                "residency",
                format!("node {} sends confined data to node {}", parcel.from, parcel.to),
            );
        }
    }

    /// Searches all files of the nodes outside for the marker.
    pub(in crate::cluster) fn search_disks(&mut self) {
        for node in 0..self.hosts.len() {
            let (disk, Some(residency)) = (self.disk(node), self.barred_from(node)) else {
                continue;
            };
            let marked =
                disk.files().into_iter().find(|(name, _)| residency.is_marked(&disk.bytes(name)));
            self.count("disks searched");
            if let Some((name, _)) = marked {
                self.find("residency", format!("node {node} has data of other regions in {name}"));
            }
        }
    }

    /// Returns the followed keyspace, if the node is outside of its regions.
    fn barred_from(&self, node: usize) -> Option<&Residency> {
        self.residency
            .as_ref()
            .filter(|residency| !residency.area.lists(self.profile.region_of(node)))
    }
}
