//! The workloads of `shoal bench`: shares of actions, and the distribution of keys.
//!
//! Workloads A to F are those of YCSB (Cooper et al., SoCC 2010, table 2), with its exponent of the
//! Zipf distribution. Unlike YCSB, the keys are not shuffled, because a hash already spreads them
//! over the partitions.

use clap::ValueEnum;
use rand_core::Rng;
use rand_distr::{Distribution as _, Zipf};

/// A mix of actions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Mix {
    /// Only puts.
    Put,
    /// Only gets.
    Get,
    /// YCSB A: half gets, half puts.
    A,
    /// YCSB B: 95 % gets, 5 % puts.
    B,
    /// YCSB C: only gets, some keys more often than others.
    C,
    /// YCSB D: 95 % gets, mostly of the newest keys, and 5 % inserts.
    D,
    /// YCSB E: 95 % scans of up to 100 rows of a collection, 5 % inserts.
    E,
    /// YCSB F: half gets, half gets followed by a put.
    F,
    /// Only counter increments.
    Counter,
    /// Only additions to sets of `--elements` elements.
    Set,
    /// Only puts of JSON values, whose field `f0` is a random number.
    Json,
    /// Only patches of `--fields` fields of documents, from `f0` on.
    Patch,
    /// Only queries for 20 of these documents in the order of `f0`, from a random number on. Create
    /// the index first.
    Find,
    /// Only puts by version, each client to keys of its own. Needs a consistent keyspace.
    Replace,
    /// Only additions to numbers. Needs a consistent keyspace.
    Add,
    /// Only increments of numbers by a get and a put by version, repeated until no other write
    /// comes in between. Needs a consistent keyspace; with `--keys 1` all clients contend.
    Update,
    /// Only transactions of two puts by version, each client to keys of its own. Needs a consistent
    /// keyspace.
    Pair,
    /// Only transactions that subtract from one number and add to another. Needs a consistent
    /// keyspace.
    Transfer,
}

/// The type of the values of a mix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Register,
    /// Registers of their own, because other mixes would change their versions.
    Paired,
    Counter,
    Set,
    Number,
    Json,
    Document,
}

/// One operation on a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BenchAction {
    Get,
    Put,
    /// A put of a new key.
    Insert,
    /// A scan of the first rows of a collection.
    Scan,
    /// A get, then a put.
    Modify,
    CounterAdd,
    SetAdd,
    PutJson,
    Patch,
    Find,
    Replace,
    Add,
    Update,
    Pair,
    Transfer,
}

/// How often each key is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Distribution {
    /// All keys equally often.
    Uniform,
    /// The first keys most often: key n in proportion to n^-0.99.
    Zipf,
    /// As `zipf`, with the newest key first.
    Latest,
}

impl Mix {
    pub(super) fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Returns the actions with their shares, which add up to 100.
    pub(super) const fn shares(self) -> &'static [(BenchAction, u64)] {
        match self {
            Self::Put => &[(BenchAction::Put, 100)],
            Self::Get | Self::C => &[(BenchAction::Get, 100)],
            Self::A => &[(BenchAction::Get, 50), (BenchAction::Put, 50)],
            Self::B => &[(BenchAction::Get, 95), (BenchAction::Put, 5)],
            Self::D => &[(BenchAction::Get, 95), (BenchAction::Insert, 5)],
            Self::E => &[(BenchAction::Scan, 95), (BenchAction::Insert, 5)],
            Self::F => &[(BenchAction::Get, 50), (BenchAction::Modify, 50)],
            Self::Counter => &[(BenchAction::CounterAdd, 100)],
            Self::Set => &[(BenchAction::SetAdd, 100)],
            Self::Json => &[(BenchAction::PutJson, 100)],
            Self::Patch => &[(BenchAction::Patch, 100)],
            Self::Find => &[(BenchAction::Find, 100)],
            Self::Replace => &[(BenchAction::Replace, 100)],
            Self::Add => &[(BenchAction::Add, 100)],
            Self::Update => &[(BenchAction::Update, 100)],
            Self::Pair => &[(BenchAction::Pair, 100)],
            Self::Transfer => &[(BenchAction::Transfer, 100)],
        }
    }

    pub(super) fn choose(self, rng: &mut impl Rng) -> BenchAction {
        let mut left = rng.next_u64() % 100;
        for (action, share) in self.shares() {
            if left < *share {
                return *action;
            }
            left -= share;
        }
        self.shares()[0].0
    }

    pub(super) const fn content(self) -> Content {
        match self {
            Self::Put
            | Self::Get
            | Self::A
            | Self::B
            | Self::C
            | Self::D
            | Self::E
            | Self::F
            | Self::Replace => Content::Register,
            Self::Add | Self::Update | Self::Transfer => Content::Number,
            Self::Pair => Content::Paired,
            Self::Counter => Content::Counter,
            Self::Set => Content::Set,
            Self::Json => Content::Json,
            Self::Patch | Self::Find => Content::Document,
        }
    }

    /// Returns the distribution of the keys, unless an option overrides it.
    pub(super) const fn distribution(self) -> Distribution {
        match self {
            Self::Put
            | Self::Get
            | Self::Counter
            | Self::Set
            | Self::Replace
            | Self::Add
            | Self::Update => Distribution::Uniform,
            Self::Json | Self::Patch | Self::Find | Self::Pair | Self::Transfer => {
                Distribution::Uniform
            }
            Self::A | Self::B | Self::C | Self::E | Self::F => Distribution::Zipf,
            Self::D => Distribution::Latest,
        }
    }
}

impl BenchAction {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put | Self::PutJson => "put",
            Self::Patch => "patch",
            Self::Find => "find",
            Self::Insert => "insert",
            Self::Scan => "scan",
            Self::Modify => "get and put",
            Self::CounterAdd => "counter add",
            Self::SetAdd => "set add",
            Self::Replace => "replace",
            Self::Add => "add",
            Self::Update => "update",
            Self::Pair => "pair",
            Self::Transfer => "transfer",
        }
    }
}

impl Distribution {
    /// Draws one of `count` keys and returns its number, from 0.
    pub(super) fn choose(self, count: u64, rng: &mut impl Rng) -> u64 {
        let rank = |rng| {
            Zipf::new(count as f64, ZIPF_EXPONENT).map_or(0, |zipf| zipf.sample(rng) as u64 - 1)
        };
        match self {
            Self::Uniform => rng.next_u64() % count,
            Self::Zipf => rank(rng).min(count - 1),
            Self::Latest => (count - 1).saturating_sub(rank(rng)),
        }
    }
}

const ZIPF_EXPONENT: f64 = 0.99;

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_core::SeedableRng;

    use super::*;

    #[test]
    fn actions_occur_in_proportion_to_their_shares() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for mix in Mix::value_variants() {
            assert_eq!(mix.shares().iter().map(|(_, share)| share).sum::<u64>(), 100, "{mix:?}");
            let chosen: Vec<BenchAction> = (0..10_000).map(|_| mix.choose(&mut rng)).collect();
            for (action, share) in mix.shares() {
                let found = chosen.iter().filter(|chosen| *chosen == action).count() as u64;
                assert!(found.abs_diff(share * 100) < 200, "{mix:?}: {found} {action:?}");
            }
        }
    }

    #[test]
    fn keys_are_drawn_according_to_their_distribution() {
        let mut rng = ChaCha8Rng::seed_from_u64(2);
        let mut of = |distribution: Distribution| {
            let mut met = [0; 1_000];
            for _ in 0..100_000 {
                met[distribution.choose(1_000, &mut rng) as usize] += 1;
            }
            met
        };
        assert!(of(Distribution::Uniform).iter().all(|count| (50..150).contains(count)));
        // The sum of n^-0.99 over a thousand keys is 7.7, so the first key gets 13 % of the draws
        // and the second half of that.
        let zipf = of(Distribution::Zipf);
        assert!(
            (12_000..14_000).contains(&zipf[0]) && (6_000..7_000).contains(&zipf[1]),
            "{:?}",
            &zipf[..2]
        );
        let latest = of(Distribution::Latest);
        assert!((12_000..14_000).contains(&latest[999]), "{}", latest[999]);
    }
}
