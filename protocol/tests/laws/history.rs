//! Random histories of one object: three minters apply operations and learn from each other.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use shoal_protocol::causality::Dot;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{
    BindError, Conflict, Element, Mint, Object, Operation, Patch, Value, View, bind,
};
use shoal_protocol::time::{Hlc, WallTime};
use shoal_testkit::tier;

/// One step of a history.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// The minter applies `operation`. It first skips `skip` numbers, as if it had written to other
    /// keys. If `forgot`, it no longer knows its last dot on this key.
    Do { minter: usize, operation: Operation, skip: u64, forgot: bool },
    /// `to` merges the whole state of `from`.
    Learn { from: usize, to: usize },
}

/// The results of a history: the deltas in order, and the last state of each minter.
#[derive(Clone, Debug)]
pub(crate) struct History {
    pub(crate) deltas: Vec<Made>,
    pub(crate) states: Vec<Object>,
}

/// A delta, and the state that its minter had observed.
#[derive(Clone, Debug)]
pub(crate) struct Made {
    pub(crate) operation: Operation,
    pub(crate) delta: Object,
    pub(crate) observed: Object,
    pub(crate) dot: Dot,
}

/// The minters: two sessions and a store incarnation.
pub(crate) const MINTERS: [Actor; 3] =
    [Actor::session(20_000, 1), Actor::session(20_000, 2), Actor::incarnation(3)];

/// Returns the configuration of all laws: the same cases in every run, unless the environment asks
/// for others.
pub(crate) fn config() -> ProptestConfig {
    let config = ProptestConfig { failure_persistence: None, ..ProptestConfig::default() };
    let rng_seed = match config.rng_seed {
        RngSeed::Random => RngSeed::Fixed(1),
        RngSeed::Fixed(seed) => RngSeed::Fixed(seed),
    };
    ProptestConfig { rng_seed, cases: config.cases.max(tier::count("cases", CASES)), ..config }
}

pub(crate) fn history() -> impl Strategy<Value = History> {
    vec(step(operation()), 1..24).prop_map(|steps| run(&steps))
}

/// Returns a history, and `parts` objects, each merged from a random selection of its deltas.
pub(crate) fn history_and_parts(parts: usize) -> impl Strategy<Value = (History, Vec<Object>)> {
    (history(), vec(vec(any::<bool>(), 24), parts)).prop_map(|(history, parts)| {
        let states = parts.iter().map(|picked| {
            let mut state = Object::default();
            for (made, picked) in history.deltas.iter().zip(picked) {
                if *picked {
                    state.merge_into(&made.delta);
                }
            }
            state
        });
        let states = states.collect();
        (history, states)
    })
}

pub(crate) fn run(steps: &[Step]) -> History {
    let mut history =
        History { deltas: Vec::new(), states: vec![Object::default(); MINTERS.len()] };
    let mut last = [0; MINTERS.len()];

    for (at, step) in steps.iter().enumerate() {
        match step {
            Step::Learn { from, to } => {
                let theirs = history.states[*from].clone();
                history.states[*to].merge_into(&theirs);
            }
            Step::Do { minter, operation, skip, forgot } => {
                let actor = MINTERS[*minter];
                let state = &mut history.states[*minter];
                let dot = Dot { actor, n: last[*minter] + operation.dots_count() + skip };
                let prev = if *forgot { dot.n - operation.dots_count() } else { last[*minter] };
                let hlc = Hlc((at as u64 * 7) % 40);
                let observed = state.clone();
                let delta = match bind(operation, &Mint { dot, prev, hlc, total: None }, state) {
                    Err(BindError::InsideValue) => continue,
                    bound => bound.expect("it binds"),
                };
                last[*minter] = dot.n;
                state.merge_into(&delta);
                history.deltas.push(Made { operation: operation.clone(), delta, observed, dot });
            }
        }
    }
    history
}

pub(crate) fn step(operation: impl Strategy<Value = Operation>) -> impl Strategy<Value = Step> {
    let minter = 0..MINTERS.len();
    prop_oneof![
        3 => (minter.clone(), operation, 0..3_u64, prop::bool::weighted(0.1))
            .prop_map(|(minter, operation, skip, forgot)| Step::Do { minter, operation, skip, forgot }),
        1 => (minter.clone(), minter).prop_map(|(from, to)| Step::Learn { from, to }),
    ]
}

pub(crate) fn operation() -> impl Strategy<Value = Operation> {
    let leaf = prop_oneof![
        value().prop_map(|value| Operation::Put { value }),
        value().prop_map(|value| Operation::Replace { value }),
        value().prop_map(|value| Operation::AddSibling { value }),
        Just(Operation::Delete),
        Just(Operation::Enable),
        Just(Operation::Disable),
        element().prop_map(|element| Operation::SetAdd { element }),
        element().prop_map(|element| Operation::SetAdd { element }),
        element().prop_map(|element| Operation::SetRemove { element }),
        Just(Operation::SetClear),
        (-5..9_i64).prop_map(|by| Operation::CounterAdd { by }),
        Just(Operation::CounterReset),
        field().prop_map(|field| Operation::MapRemove { field }),
    ];
    let patch = (vec((vec(field(), 1..3), leaf.clone()), 0..6), prop::bool::weighted(0.3))
        .prop_map(|(drawn, is_whole)| {
            let mut parts = Vec::new();
            for part in drawn {
                parts.push(part);
                if Patch::new(parts.clone()).is_err() {
                    parts.pop();
                }
            }
            Operation::Patch(
                if is_whole { Patch::whole(parts) } else { Patch::new(parts) }
                    .expect("the parts fit together"),
            )
        });
    let single = leaf.prop_recursive(2, 4, 1, |inner| {
        (field(), inner).prop_map(|(field, operation)| Operation::MapUpdate {
            field,
            operation: Box::new(operation),
        })
    });
    prop_oneof![3 => single, 1 => patch]
}

/// Returns the views under all ways to treat conflicts.
pub(crate) fn shown(object: &Object) -> [View; 3] {
    [Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins]
        .map(|conflict| object.view(conflict, WallTime(5)))
}

fn value() -> impl Strategy<Value = Value> {
    // Two of the values are bases.
    (
        prop::sample::select(&["null", "true", "7", "[0,1]"][..]),
        prop::option::weighted(0.2, 0..10_u64),
    )
        .prop_map(|(json, end)| Value { expires_at: end.map(WallTime), ..Value::json(json) })
}

fn element() -> impl Strategy<Value = Element> {
    prop_oneof![
        (0..3_u8).prop_map(|n| Element::Text(format!("e{n}"))),
        (-300..300_i64).prop_map(|n| Element::Int(n / 200)),
        Just(Element::Bytes(vec![0, 255].into())),
    ]
}

fn field() -> impl Strategy<Value = String> {
    prop_oneof![Just("f".to_owned()), Just("g".to_owned())]
}

/// Cases of each law, by tier.
const CASES: [u32; 3] = [256, 512, 2_000];
