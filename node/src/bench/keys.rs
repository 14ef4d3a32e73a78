//! The keys of a benchmark: `bench-00000000` and on, in collections `bench-0` and on if the
//! keyspace has collections. They are not deleted afterwards.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};

use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use shoal_client::{
    Action, ActionKind, Change, Client, Collection, Condition, Element, Error, Key, Keyspace, Scan,
    Value, Version, value,
};
use shoal_protocol::client::{KeyspaceKind, KeyspaceLayout};
use shoal_protocol::object::{Conflict, Operation, Patch};

use super::Args;
use super::mix::{BenchAction, Content, Mix};
use crate::terminal::failure::Failure;

/// The keys of one mix, used over one connection to each node.
pub(super) struct Keys {
    client: Client,
    keyspace: Keyspace,
    /// Empty if the keyspace has no collections.
    collections: Vec<Collection>,
    /// Counters and sets have a different prefix than registers.
    prefix: &'static str,
    /// The requested quorums, if they differ from the keyspace's.
    r: Option<u8>,
    w: Option<u8>,
    /// The keys that exist from the start, by number.
    first: Vec<Key>,
    /// The last version of each of these keys that this connection knows.
    versions: Vec<Cell<Option<Version>>>,
}

impl Keys {
    pub(super) async fn open(client: &Client, mix: Mix, args: &Args) -> Result<Self, Failure> {
        let keyspace = client.keyspace(args.keyspace.as_str()).await?;
        let spec = keyspace.info().spec;
        let unsuitable = |wrong: &str| {
            Failure::usage(format!("`{}` {wrong}", args.keyspace))
                .hint("`shoal keyspace create NAME --conflict lww` creates a suitable one")
        };
        if (mix == Mix::Pair && args.keys < 2 * args.clients)
            || (mix == Mix::Transfer && args.keys < 2)
        {
            return Err(Failure::usage(
                "--keys: `transfer` needs two keys, and `pair` two for each client",
            ));
        }
        let is_conditional =
            matches!(mix, Mix::Replace | Mix::Add | Mix::Update | Mix::Pair | Mix::Transfer);
        match spec.kind {
            KeyspaceKind::Merging { .. } if is_conditional => {
                return Err(Failure::usage(format!(
                    "`{}` is not a consistent keyspace",
                    args.keyspace
                )));
            }
            KeyspaceKind::Merging { conflict: Conflict::Siblings, .. } => {
                return Err(unsuitable("keeps siblings, where a put is a read and a write"));
            }
            KeyspaceKind::Consistent if !is_conditional && !matches!(mix, Mix::Get | Mix::C) => {
                return Err(unsuitable(
                    "is consistent, and takes only the mixes replace, add, update, pair, transfer, get and c",
                ));
            }
            KeyspaceKind::Merging { .. } | KeyspaceKind::Consistent => {}
        }

        let collections = match spec.layout {
            KeyspaceLayout::Collection => {
                let names =
                    (0..args.collections).map(|n| keyspace.collection(format!("bench-{n}")));
                names.collect::<Result<_, _>>()?
            }
            KeyspaceLayout::Key
                if args.collections > 1
                    || mix.shares().iter().any(|(of, _)| *of == BenchAction::Scan) =>
            {
                return Err(unsuitable("has no collections"));
            }
            KeyspaceLayout::Key => Vec::new(),
        };

        let prefix = match mix.content() {
            Content::Register => "bench",
            Content::Paired => "bench-pair",
            Content::Counter => "bench-counter",
            Content::Set => "bench-set",
            Content::Number => "bench-number",
            Content::Json => "bench-json",
            Content::Document => "bench-document",
        };
        let mut keys = Self {
            client: client.clone(),
            keyspace,
            collections,
            prefix,
            r: args.r,
            w: args.w,
            first: Vec::new(),
            versions: vec![Cell::new(None); args.keys as usize],
        };
        keys.first = (0..u64::from(args.keys)).map(|n| keys.make(n)).collect::<Result<_, _>>()?;
        Ok(keys)
    }

    pub(super) fn key(&self, number: u64) -> Result<Cow<'_, Key>, Error> {
        match self.first.get(number as usize) {
            Some(key) => Ok(Cow::Borrowed(key)),
            None => self.make(number).map(Cow::Owned),
        }
    }

    /// Writes a value if the key still has the version of the last write.
    pub(super) async fn replace(&self, number: u64, value: Value) -> Result<(), Error> {
        let condition = self.unchanged(number).await?;
        let version = self.first[number as usize].versioned().put_value(value, condition).await?;
        self.versions[number as usize].set(Some(version));
        Ok(())
    }

    /// Does the same with two keys in one transaction.
    pub(super) async fn replace_pair(&self, numbers: [u64; 2], value: Value) -> Result<(), Error> {
        let mut actions = Vec::new();
        for number in numbers {
            let put =
                Change::Put { value: value.clone(), condition: self.unchanged(number).await? };
            actions.push(Action::new(
                &self.first[number as usize].versioned(),
                ActionKind::Write(put),
            ));
        }
        for (number, result) in numbers.into_iter().zip(self.client.commit(actions).await?) {
            self.versions[number as usize].set(result.version);
        }
        Ok(())
    }

    /// Returns the condition for the next write of a key. Its version is read if it is not known.
    async fn unchanged(&self, number: u64) -> Result<Condition, Error> {
        let version = match self.versions[number as usize].take() {
            Some(version) => Some(version),
            None => self.first[number as usize].versioned().read().await?.version(),
        };
        Ok(version.map_or(Condition::Absent, Condition::Version))
    }

    /// Moves 1 from a key to any other one.
    pub(super) async fn transfer(&self, from: u64, rng: &mut ChaCha8Rng) -> Result<(), Error> {
        let count = self.first.len() as u64;
        let to = (from + 1 + rng.next_u64() % (count - 1)) % count;
        let add = |number: u64, by| Action::add(&self.first[number as usize].versioned(), by, ..);
        self.client.commit([add(from, -1), add(to, 1)]).await.map(drop)
    }

    /// Returns the collection of a key; `None` if the keyspace has no collections.
    pub(super) fn collection(&self, number: u64) -> Option<&Collection> {
        self.collections.get(number as usize % self.collections.len().max(1))
    }

    /// Reads the first documents whose `f0` is at least `least`, from the collection of a key.
    pub(super) async fn find(&self, number: u64, least: u32) -> Result<(), Error> {
        let query = self.collection(number).map_or_else(|| self.keyspace.find(), Collection::find);
        let query = self.r.into_iter().fold(query, Scan::r).ge("f0", least).limit(FOUND_ROWS);
        query.rows().try_collect::<Vec<_>>().await.map(drop)
    }

    pub(super) fn name(&self, number: u64) -> String {
        format!("{}-{number:08}", self.prefix)
    }

    fn make(&self, number: u64) -> Result<Key, Error> {
        let name = self.name(number);
        let key = match self.collection(number) {
            Some(collection) => collection.key(name)?,
            None => self.keyspace.key(name)?,
        };
        let key = self.r.map_or_else(|| key.clone(), |r| key.r(r));
        Ok(self.w.map_or_else(|| key.clone(), |w| key.w(w)))
    }

    /// Writes all initial keys without measuring, so that every get finds a value and every set has
    /// its elements.
    pub(super) async fn write_all(&self, mix: Mix, args: &Args) -> Result<(), Failure> {
        let rng = RefCell::new(ChaCha8Rng::seed_from_u64(u64::MAX));
        // Under `delete_wins`, only a whole write creates a document. In other keyspaces a patch
        // does, and needs no read.
        let is_whole = self.keyspace.info().spec.conflict() == Conflict::DeleteWins;
        let content = || {
            Ok::<Vec<Operation>, Error>(match mix.content() {
                Content::Json => vec![put_json(args.value_bytes as usize, &mut rng.borrow_mut())],
                Content::Document => {
                    vec![patch(args.fields.max(FIELDS_MIN), is_whole, &mut rng.borrow_mut())?]
                }
                Content::Register | Content::Paired => {
                    vec![Operation::Put { value: value::bytes(vec![0; args.value_bytes as usize]) }]
                }
                Content::Number => Vec::new(),
                Content::Counter => vec![Operation::CounterAdd { by: 1 }],
                Content::Set => {
                    let elements = (0..i64::from(args.elements)).map(Element::Int);
                    elements.map(|element| Operation::SetAdd { element }).collect()
                }
            })
        };

        let keys_per_task = self.first.len().div_ceil(CONCURRENCY).max(1);
        let tasks = self.first.chunks(keys_per_task).zip(self.versions.chunks(keys_per_task)).map(
            async |(chunk, versions)| {
                for (key, version) in chunk.iter().zip(versions) {
                    for operation in &content()? {
                        let has_versions = self.keyspace.info().spec.kind.has_versions();
                        if has_versions && let Some(value) = operation.value() {
                            let versioned = key.versioned();
                            let put = versioned.put_value(value.clone(), Condition::Always);
                            version.set(Some(put.await?));
                        } else {
                            key.operate(operation.clone()).await?;
                        }
                    }
                }
                Ok::<(), Error>(())
            },
        );
        try_join_all(tasks).await?;
        Ok(())
    }
}

/// Returns the put of a JSON value of this size, or of the 26 bytes that it needs.
pub(super) fn put_json(bytes: usize, rng: &mut ChaCha8Rng) -> Operation {
    let start = format!(r#"{{"f0":{},"pad":""#, rng.next_u32());
    let pad = "x".repeat(bytes.saturating_sub(start.len() + 2));
    Operation::Put { value: Value::json(start + &pad + "\"}") }
}

/// Returns a patch that writes random numbers to the first fields.
pub(super) fn patch(
    fields_count: u8,
    is_whole: bool,
    rng: &mut ChaCha8Rng,
) -> Result<Operation, Error> {
    let part = |n| {
        (vec![format!("f{n}")], Operation::Put { value: Value::json(rng.next_u32().to_string()) })
    };
    let parts = (0..fields_count).map(part).collect();
    let patch = if is_whole { Patch::whole(parts) } else { Patch::new(parts) };
    patch.map(Operation::Patch).map_err(|error| Error::Request(error.into()))
}

const FIELDS_MIN: u8 = 10;
const FOUND_ROWS: u64 = 20;
/// Concurrent requests while the initial keys are written.
const CONCURRENCY: usize = 64;
