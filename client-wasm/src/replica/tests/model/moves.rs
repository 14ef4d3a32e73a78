//! The steps of a random history, and how often each is drawn.

use proptest::prelude::*;

use super::KEYS;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fate {
    /// Both nodes store the write.
    Taken,
    /// The connection ends, after the request arrived or before. In the second case the request may still
    /// arrive later.
    Cut { arrived: bool },
    /// One node stores the write, and the client gets the error `unknown`.
    Unknown { node: usize },
    /// No node stores the write, but a retry can succeed.
    Unavailable,
    /// The node refuses the write for good.
    Refused,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Move {
    Write {
        key: usize,
        kind: u8,
    },
    Store,
    CommitFails,
    Connect,
    Disconnect,
    Response(Fate),
    Hear {
        node: usize,
    },
    Settle,
    /// The tab crashes. The next one finds the last state of its database, or an earlier one.
    Restart {
        got_through: bool,
        back: usize,
    },
    WitnessIsLost,
    /// A request of an earlier connection arrives.
    Stray,
    Days(u64),
    SessionsAreForgotten,
    Repair,
}

pub(super) fn moves() -> impl Strategy<Value = Vec<(usize, Move)>> {
    let fate = prop_oneof![
        6 => Just(Fate::Taken),
        2 => any::<bool>().prop_map(|arrived| Fate::Cut { arrived }),
        1 => (0usize..2).prop_map(|node| Fate::Unknown { node }),
        1 => Just(Fate::Unavailable),
        1 => Just(Fate::Refused),
    ];

    let step = prop_oneof![
        16 => (0..KEYS.len(), any::<u8>()).prop_map(|(key, kind)| Move::Write { key, kind }),
        10 => Just(Move::Store),
        1 => Just(Move::CommitFails),
        4 => Just(Move::Connect),
        2 => Just(Move::Disconnect),
        10 => fate.prop_map(Move::Response),
        8 => (0usize..2).prop_map(|node| Move::Hear { node }),
        1 => Just(Move::Settle),
        2 => any::<bool>().prop_map(|got_through| Move::Restart { got_through, back: 0 }),
        1 => (any::<bool>(), 1usize..12).prop_map(|(got_through, back)| Move::Restart { got_through, back }),
        1 => Just(Move::Stray),
        1 => (1u64..70).prop_map(Move::Days),
        1 => Just(Move::Repair),
    ];

    let rare = prop_oneof![Just(Move::WitnessIsLost), Just(Move::SessionsAreForgotten)];
    proptest::collection::vec((0usize..2, prop_oneof![60 => step, 1 => rare]), 1..80)
}
