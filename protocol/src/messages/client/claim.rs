//! How a client asks for a session that it has stored.
//!
//! Whatever a client stores can be copied, or be replaced by an older copy. Two copies that both
//! continued a session would give different writes the same dots, and replicas would lose them. So
//! a stored session never makes a new write on the word of its store alone:
//! - A process that *suspends* its session stores a ticket with it. Only one copy can redeem that.
//! - A browser stores its session while it goes on using it, so no ticket could speak for it. It
//!   takes a new session whenever it loads its store. The writes that were unsent then are in each
//!   copy, and a `CopyCheck` lets only one of the copies store them.
//!
//! Source: docs/design/data-model.md#actors.

use serde::{Deserialize, Serialize};

use crate::causality::Dot;
use crate::id::Actor;
use crate::object::{Object, SessionlessAddition};
use crate::sorted::SortedMap;
use crate::time::{Day, WallTime};

/// What a client wants with the session in its hello.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionClaim {
    /// The client uses the session already, or only repeats its writes. The node confirms it.
    #[default]
    InUse,
    /// The client has loaded the session. The node confirms it if it can redeem the ticket, and
    /// otherwise grants a new one.
    Suspended(SessionTicket),
    /// The client wants a new session. If it has brought one, which may have ended, the node still
    /// checks that the client is the same principal. The sessions that a principal gets for one
    /// secret number are of one family (`Actor::is_related_to`).
    New(u64),
}

/// The condition of a write that a copy of its client's store may have made, too: its key has no
/// dots of the client's family that the client has not minted. Such a write leaves a trace in its
/// key (`object/traces.rs`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCheck {
    /// The last dot of each session that the client has had in its family.
    pub minted: Vec<Dot>,
    /// Dots up to this number do not count, because their copy cannot have the write.
    pub after: u64,
    /// When the write was made, if it would count twice. It is then also refused if its key may
    /// have forgotten a copy's write.
    #[serde(default)]
    pub added_at: Option<WallTime>,
    /// Whether a copy may have sent the write without a check, and so without a trace.
    #[serde(default)]
    pub may_lack_trace: bool,
}

impl CopyCheck {
    /// Most sessions that a check lists; nodes refuse more. Guess: each one adds 15 bytes to a late
    /// write, and a store has more than a few only while its outbox never empties.
    pub const SESSIONS_MAX: usize = 1024;

    /// Returns whether a key has a write of a copy.
    #[must_use]
    pub fn finds_copy_in(&self, object: &Object) -> bool {
        let minted: SortedMap<_, _> = self.minted.iter().map(|dot| (dot.actor, dot.n)).collect();
        // The first session of a store from 0.3.0 is a family of its own.
        let mut families: Vec<_> = self.minted.iter().map(|dot| dot.actor).collect();
        families.dedup_by(|later, first| later.is_related_to(*first));

        let traced = object.traces.0.iter().map(|dot| (dot.actor, dot.n));
        let seen = object.context().ranges().map(|(actor, _, last)| (actor, last));
        seen.chain(traced).any(|(actor, last)| {
            last > self.after
                && minted.get(&actor).is_none_or(|minted| last > *minted)
                && families.iter().any(|own| own.is_related_to(actor))
        })
    }

    /// Returns whether the write is an addition, and its key has forgotten sessions in which a copy
    /// may have sent it. `today` is the day of the cluster's calendar at the time `wall`.
    #[must_use]
    pub fn is_too_late_for(&self, object: &Object, today: Day, wall: WallTime) -> bool {
        let Some(added_at) = self.added_at else { return false };
        let age_days = u16::try_from(wall.day().saturating_sub(added_at.day())).unwrap_or(u16::MAX);
        // The calendar may have begun its present day earlier than the clock.
        let added_on = today.0.saturating_sub(age_days).saturating_sub(1);
        let floor = object.context().floor();
        let forgotten = if self.may_lack_trace { floor } else { object.traces_floor() };

        // A copy may also have sent it without a session. Until the next purge, the key is still
        // crowded, and the client gives the addition up for that reason.
        let has_taken = |addition| object.has_taken(addition, Day(added_on));
        let may_have_left_session = has_taken(SessionlessAddition::Late)
            || self.may_lack_trace && has_taken(SessionlessAddition::Prompt);
        Actor::session(added_on, 0).has_ended_by(forgotten)
            || may_have_left_session && floor.0 >= added_on
    }
}

/// The right to continue a suspended session once. Only the process that has issued it redeems it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionTicket {
    /// The random id of the node's process.
    pub process: u64,
    /// The number of tickets that the process had issued before.
    pub number: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{ClientHello, SessionGrant};
    use crate::codec;
    use crate::feature::Features;

    #[test]
    fn a_copy_is_found_in_each_family_of_the_listed_sessions() {
        let dot = |family, number| Dot { actor: Actor::in_family(20_000, family, number), n: 1 };
        let check = CopyCheck { minted: vec![dot(0, 1), dot(u64::MAX, 2)], ..CopyCheck::default() };
        let finds = |dot| check.finds_copy_in(&Object::of_context([dot].into_iter().collect()));
        assert!(finds(dot(0, 3)) && finds(dot(u64::MAX, 3)));
        assert!(!finds(dot(0, 1)) && !finds(dot(u64::MAX, 2)));
    }

    #[test]
    fn the_hello_of_protocol_11_is_read_so_that_it_can_be_refused_by_its_version() {
        let old = ((11, 11), None::<SessionGrant>, None::<String>, "shoal 0.3.0", Features::OWN);
        let hello: ClientHello = codec::decode(&codec::encode(&old)).unwrap();
        assert_eq!(hello.versions, (11, 11));
    }
}
