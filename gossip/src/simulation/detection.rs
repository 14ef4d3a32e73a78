//! Measures how long a dead member stays unnoticed, and how long news takes to reach all members.
//!
//! Measures, each from the moment of death, in protocol periods. The members' periods start at
//! different times.
//! - *first probe*: number of periods, rounded up, until a member begins to probe the dead one.
//!   SWIM §3.1 expects e/(e-1) = 1.58. Not rounded up, the average is 1.0.
//! - *suspected*: time until the first member suspects it, one period after the first probe began.
//! - *down*: time until the first member believes it down. *known*: time until the last one does.

use std::time::Duration;

use shoal_protocol::id::NodeId;
use shoal_protocol::time::Instant;

use super::{Network, Protocol, feed};
use crate::gossip::Gossip;
use crate::input::Input;
use crate::member::{Liveness, Member};

/// Times of one death, in protocol periods.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Detection {
    /// Whole periods until a probe of the dead member had begun.
    pub first_probe_periods: f64,
    /// Until the first suspicion; `None` for protocols without suspicion.
    pub suspected: Option<f64>,
    /// Until the first member believed it down.
    pub down: f64,
    /// Until all members did.
    pub known: f64,
}

/// Kills a random member at a random time and measures how the others notice it. Returns `None` if
/// they did not all notice within 200 periods.
pub fn kill_one<P: Protocol>(network: &mut Network<P>, period: Duration) -> Option<Detection> {
    let victim = network.chance(network.count());
    let pause = period.mul_f64(1.0 + network.chance(1000) as f64 / 1000.0);
    network.run_for(pause);

    let death = network.now();
    network.kill(victim);
    network.take_probes();
    network.take_history();
    let is_noticed = network.run_while(death + period * 200, |network| !network.agrees());

    let periods = |at: Instant| at.since(death).as_secs_f64() / period.as_secs_f64();
    let probe = network
        .take_probes()
        .into_iter()
        .find(|(_, target)| *target == victim)
        .map(|(at, _)| periods(at));
    let history = network.take_history();
    let first = |liveness: Liveness| {
        let seen = history.iter().find(|seen| seen.subject == victim && seen.liveness == liveness);
        seen.map(|seen| periods(seen.at))
    };
    let known = periods(network.now());
    is_noticed.then_some(Detection {
        first_probe_periods: probe?.ceil().max(1.0),
        suspected: first(Liveness::Suspect),
        down: first(Liveness::Down)?,
        known,
    })
}

/// Changes the description of a random member and returns the seconds until all members know it.
pub fn spread(network: &mut Network<Gossip>) -> Option<f64> {
    let speaker = network.chance(network.count());
    let node = NodeId(speaker as u64);
    let weight = network.protocol(speaker).own().weight + 1;
    network.act(speaker, |gossip, now, out| {
        let member = Member { weight, ..gossip.own().clone() };
        feed(gossip, now, Input::Describe(member), out);
    });
    let start = network.now();
    let knows = move |network: &Network<Gossip>, other: usize| {
        network.protocol(other).member(node).is_none_or(|member| member.weight == weight)
    };
    let all_know =
        |network: &Network<Gossip>| (0..network.count()).all(|other| knows(network, other));
    let is_known = network.run_while(start + Duration::from_secs(60), |network| !all_know(network));
    is_known.then(|| network.now().since(start).as_secs_f64())
}

#[must_use]
pub fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

#[must_use]
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or(f64::NAN)
}
