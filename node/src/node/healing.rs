//! Reports on repair and on transfers of partitions.

use shoal_protocol::healing::{Amount, Compared, Pulls, RepairCause, RepairReport};
use shoal_protocol::time::Instant;

use super::Node;
use crate::repair::Moved;
use crate::replica::RepairCount;

impl Node {
    /// Returns this node's report.
    pub(super) fn repair_report(&self, now: Instant) -> RepairReport {
        let room = &self.repairs.room;
        let compared = room.clean().map(|(partition, peer, clean)| Compared {
            partition,
            peer,
            clean_s: clean.at.map(|at| now.since(at).as_secs()),
            held_s: now.since(clean.since).as_secs(),
        });
        let (figures, joined) = (room.figures(), self.cells.repaired());
        let (left, all) = self.transition.counts();
        let pulls = room.pulls();
        RepairReport {
            compared: compared.collect(),
            owed: self.repairs.handoff.undelivered(now),
            unsettled_count: (self.clients.coordinator.lingering_count() + self.unconfirmed_notices_count()) as u64,
            repaired: vec![
                (RepairCause::ReadRepair, amount(joined.read_repair)),
                (RepairCause::Handoff, amount(joined.handoff)),
                (RepairCause::Exchange, amount(joined.exchange)),
                (RepairCause::Transfer, moved(figures.streamed)),
                (RepairCause::Heal, moved(figures.healed)),
            ],
            pulls: Pulls {
                left,
                done: all - left,
                moved: moved(pulls.moved),
                running_ms: pulls
                    .since
                    .map_or(0, |since| u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX)),
            },
            damaged_rows: figures.damaged_count - figures.healed_count,
        }
    }
}

const fn amount(RepairCount { keys, bytes }: RepairCount) -> Amount {
    Amount { keys, bytes }
}

const fn moved(Moved { objects, bytes }: Moved) -> Amount {
    Amount { keys: objects, bytes }
}
