//! Measures recovery from faults that end: whether all members find each other again, how soon, and
//! whether the result is stable.

use std::time::Duration;

use super::{Network, Protocol};
use crate::member::Liveness;

/// A temporary fault.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// The first members, up to this number, are separated from the others.
    Partition(usize),
    /// Member 0 receives nothing, but its packets arrive.
    Deaf,
    /// Packets of member 0 are lost, but it receives.
    Mute,
    /// Packets from member 0 to member 1 are lost.
    OneWay,
    /// Member 0 is cut off for 3 s of every 6 s.
    Flapping,
    /// This share of all datagrams is lost.
    Loss(f64),
    /// The process of member 0 stops, and its clock with it.
    Freeze,
}

/// Result of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// How often a live member was believed down during the fault.
    pub down_during: usize,
    /// Time from the end of the fault until all members believed all others alive.
    pub recovered_after: Duration,
    /// Changes of belief in the two minutes after recovery.
    pub restless: usize,
}

impl Fault {
    /// Runs the fault for `time` in a settled network. Returns `None` if the members have not all
    /// found each other again within `bound` after it.
    pub fn play<P: Protocol>(
        self,
        network: &mut Network<P>,
        time: Duration,
        bound: Duration,
    ) -> Option<Recovery> {
        network.take_history();
        let end = network.now() + time;
        self.begin(network);
        while self == Self::Flapping && network.now() < end {
            network.run_for(FLAP);
            network.heal();
            network.run_for(FLAP);
            self.begin(network);
        }
        network.run_for(end.since(network.now()));
        let down_during =
            network.take_history().iter().filter(|seen| seen.liveness == Liveness::Down).count();

        network.heal();
        network.set_loss(0.0);
        if self == Self::Freeze {
            network.release(0);
        }
        let fault_end = network.now();
        if !network.run_while(fault_end + bound, |network| !network.agrees()) {
            return None;
        }
        let recovered_after = network.now().since(fault_end);

        // The last news may still be in flight.
        network.run_for(SETTLE);
        network.take_history();
        network.run_for(WATCH);
        Some(Recovery { down_during, recovered_after, restless: network.take_history().len() })
    }

    fn begin<P: Protocol>(self, network: &mut Network<P>) {
        match self {
            Self::Partition(count) => network.partition(|index| index < count),
            Self::Deaf => {
                for other in 1..network.count() {
                    network.cut(other, 0);
                }
            }
            Self::Mute => {
                for other in 1..network.count() {
                    network.cut(0, other);
                }
            }
            Self::OneWay => network.cut(0, 1),
            Self::Flapping => network.partition(|index| index == 0),
            Self::Loss(loss) => network.set_loss(loss),
            Self::Freeze => network.freeze(0),
        }
    }
}

const FLAP: Duration = Duration::from_secs(3);
const SETTLE: Duration = Duration::from_secs(10);
const WATCH: Duration = Duration::from_secs(120);
