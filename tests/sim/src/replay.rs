//! Replays histories of one key, written as JSON, on three replicas that use the objects of
//! `shoal_protocol`.
//!
//! The input is a file of cases (format: `tests/cases/README.md`). The result is a JSON document
//! with every read, and with the state of each replica after all of them have exchanged their
//! objects. As between real nodes, contexts and objects are passed on in their encoded form. A map
//! field that holds several types at once is shown as `{type: value}`. The format does not define
//! this case.

mod case;
mod replicas;
mod shape;

use serde_json::{Map, Value, json};

use case::{Case, File, Kind, Op};
use replicas::{Reading, Replica};

/// The reason why a file was not replayed.
#[derive(Debug)]
pub enum ReplayError {
    /// The file is not JSON, or not a file of cases.
    File(serde_json::Error),
    /// A case cannot be run.
    Case {
        /// The case's id.
        id: Value,
        /// Number of the operation, counted from 1.
        op_number: usize,
        /// What is wrong with the operation.
        reason: String,
    },
}

impl std::fmt::Display for ReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(error) => write!(f, "invalid file of cases: {error}"),
            Self::Case { id, op_number, reason } => {
                write!(f, "case {id}, operation {op_number}: {reason}")
            }
        }
    }
}

impl std::error::Error for ReplayError {}

/// Runs every case of a file. The result lists them in the same order.
///
/// # Errors
/// The file is invalid, or a case cannot be run. The replay stops at the first such case.
pub fn replay(text: &str) -> Result<Value, ReplayError> {
    let file: File = serde_json::from_str(text).map_err(ReplayError::File)?;
    file.cases.iter().map(|case| run(file.kind, case)).collect()
}

fn run(kind: Kind, case: &Case) -> Result<Value, ReplayError> {
    let mut world = World { kind, replicas: Replica::three(), reads: Map::new(), seen: Vec::new() };
    for (index, op) in case.ops.iter().enumerate() {
        let outcome = serde_json::from_value(op.clone()).map_err(|error| error.to_string());
        outcome.and_then(|op| world.apply(&op)).map_err(|reason| ReplayError::Case {
            id: case.id.clone(),
            op_number: index + 1,
            reason,
        })?;
    }
    let World { mut replicas, reads, .. } = world;
    Replica::exchange_all(&mut replicas);
    let finals: Map<String, Value> = replicas
        .iter()
        .map(|replica| (replica.name.into(), shape::shown(kind, &replica.object)))
        .collect();
    Ok(json!({ "id": case.id, "reads": reads, "final": finals }))
}

/// The state of one case while it runs.
struct World {
    kind: Kind,
    replicas: [Replica; 3],
    /// The value that each named read showed.
    reads: Map<String, Value>,
    /// The object and context of each named read, in the order of the reads.
    seen: Vec<(String, Reading)>,
}

impl World {
    fn apply(&mut self, op: &Op) -> Result<(), String> {
        match op {
            Op::Read { at, name } => {
                let replica = &self.replicas[self.index(at)?];
                self.reads.insert(name.clone(), shape::shown(self.kind, &replica.object));
                self.seen.push((name.clone(), replica.read()));
                Ok(())
            }
            Op::Sync { a, b } => {
                self.replicate(a, b)?;
                self.replicate(b, a)
            }
            Op::ReplicateOneWay { from, to } => self.replicate(from, to),
            Op::Write(write) => {
                if write.kind() != self.kind {
                    return Err(format!("a {} has no such operation", self.kind.name()));
                }
                let at = self.index(&write.at)?;
                let reading = write.ctx.as_deref().map(|name| self.reading(name)).transpose()?;
                let operation = write.operation(reading.is_some());
                let observed = reading.map(|reading| reading.observed(&operation)).transpose()?;
                self.replicas[at].apply(&operation, observed.as_ref())
            }
        }
    }

    fn replicate(&mut self, from: &str, to: &str) -> Result<(), String> {
        let bytes = self.replicas[self.index(from)?].object.encode();
        let to = self.index(to)?;
        self.replicas[to].receive(&bytes);
        Ok(())
    }

    fn index(&self, name: &str) -> Result<usize, String> {
        let found = self.replicas.iter().position(|replica| replica.name == name);
        found.ok_or_else(|| format!("there is no replica `{name}`; there are A, B and C"))
    }

    fn reading(&self, name: &str) -> Result<&Reading, String> {
        let found = self.seen.iter().rev().find(|(seen, _)| seen == name);
        found
            .map(|(_, reading)| reading)
            .ok_or_else(|| format!("no earlier read is named `{name}`"))
    }
}
