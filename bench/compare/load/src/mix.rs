//! The workloads: shares of actions, and the distribution of keys. They equal those of
//! `shoal bench`.
//!
//! Source: A to F are those of YCSB (Cooper et al., SoCC 2010, table 2).

use rand_core::Rng;
use rand_distr::{Distribution, Zipf};

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Mix {
    Put,
    Get,
    A,
    B,
    C,
    D,
    E,
    F,
    /// A put by revision, each client to keys of its own. Only for etcd.
    Replace,
    /// A put by revision to any key, repeated until it succeeds. This is how a client of etcd adds
    /// to a number.
    Add,
    /// A read of any key, and then the same as `add`.
    Update,
    /// As `replace`, with two keys in one transaction.
    Pair,
    /// As `add`, with two keys in one transaction.
    Transfer,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Get,
    Put,
    /// A put to a new key.
    Insert,
    Scan,
    /// A get, and then a put.
    Modify,
    Replace,
    Update,
}

impl Mix {
    pub fn draw_action(self, dice: &mut impl Rng) -> Action {
        let mut either =
            |percent, usual, other| if dice.next_u32() % 100 < percent { usual } else { other };
        match self {
            Self::Put => Action::Put,
            Self::Get | Self::C => Action::Get,
            Self::A => either(50, Action::Get, Action::Put),
            Self::B => either(95, Action::Get, Action::Put),
            Self::D => either(95, Action::Get, Action::Insert),
            Self::E => either(95, Action::Scan, Action::Insert),
            Self::F => either(50, Action::Get, Action::Modify),
            Self::Replace | Self::Add | Self::Pair | Self::Transfer => Action::Replace,
            Self::Update => Action::Update,
        }
    }

    /// Draws one of `count` keys, and returns its number.
    pub fn draw_key(self, count: u32, dice: &mut impl Rng) -> u32 {
        let mut rank = || {
            Zipf::new(f64::from(count), ZIPF_EXPONENT)
                .map_or(1, |zipf| zipf.sample(dice) as u32)
                .min(count)
        };
        match self {
            Self::A | Self::B | Self::C | Self::E | Self::F => rank() - 1,
            Self::D => count - rank(),
            Self::Put
            | Self::Get
            | Self::Replace
            | Self::Add
            | Self::Update
            | Self::Pair
            | Self::Transfer => dice.next_u32() % count,
        }
    }
}

const ZIPF_EXPONENT: f64 = 0.99;
