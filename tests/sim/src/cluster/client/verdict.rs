//! The end of a client's operations: records the response in the history, and tells the session the
//! verdict on bound operations.

use shoal_client::retry::GiveUp;
use shoal_client::session::{self, Observed, Verdict};
use shoal_client::write::{NextForm, next_form};
use shoal_protocol::client::ClientResponse;
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Object;

use super::{BoundWrite, CLIENTS, Client, Intent, Memory, Task, place_text};
use crate::cluster::history::{BegunRead, Fate, History, SentWrite, Write, opened};
use crate::cluster::world::World;

impl Client {
    pub(super) fn complete(
        &mut self,
        world: &mut World,
        history: &mut History,
        task: Task,
        response: ClientResponse,
    ) {
        match (task, response) {
            (Task::Read { key, get, floor, then }, ClientResponse::Got(got)) => {
                let object = history.got(world, BegunRead { key, floor: &floor }, &get, &got);
                let view =
                    object.view(history.space_of(key).spec.conflict(), self.clock(world).wall);
                let memory = Memory { object, context: got.context, view };
                if let Some((operation, w)) = then {
                    let observed = Observed {
                        object: memory.object.clone(),
                        contexts: vec![memory.context.clone()],
                    };
                    self.bind(world, history, Intent { key, operation, observed, w });
                }
                self.memory.insert(key, memory);
            }
            (Task::Write(write), ClientResponse::Written(written)) => {
                if let Some(session) = self.sessions.get_mut(&write.bound.grant.actor) {
                    session.verdict(write.bound.dot, Verdict::Applied);
                }
                history.written(
                    world,
                    SentWrite { key: write.key, write: write.write, w: write.bound.w },
                    &written,
                );
            }
            (Task::Operate { key, write, operate }, ClientResponse::Written(written)) => {
                history.written(world, SentWrite { key, write, w: operate.w }, &written);
            }
            (Task::Scan { scan, floors }, ClientResponse::Page(page)) => {
                floors.check(world, history, &scan, &page);
            }
            (Task::Batch(tasks), ClientResponse::Batch(results))
                if tasks.len() == results.len() =>
            {
                for (task, result) in tasks.into_iter().zip(results) {
                    match result {
                        Ok(response) => self.complete(world, history, task, response),
                        Err(error) => {
                            judge(world, &error, Some(&task));
                            let may_have_happened = error.may_have_happened();
                            let why =
                                GiveUp { may_have_happened, response: Some(error), sent: true };
                            self.fail(world, history, task, &why);
                        }
                    }
                }
            }
            (task, response) => world.find("honest responses", format!("{response:?} to {task:?}")),
        }
    }

    pub(super) fn fail(
        &mut self,
        world: &mut World,
        history: &mut History,
        task: Task,
        why: &GiveUp,
    ) {
        let fate = if why.may_have_happened { Fate::Unknown } else { Fate::Refused };
        match task {
            Task::Read { .. } | Task::Scan { .. } => world.count("reads failed"),
            Task::Write(write) => {
                let verdict =
                    if why.may_have_happened { Verdict::Unknown } else { Verdict::Refused };
                let session = self.sessions.get_mut(&write.bound.grant.actor);
                let verdict =
                    session.map_or(verdict, |session| session.verdict(write.bound.dot, verdict));
                let fate = if verdict == Verdict::Refused { Fate::Refused } else { Fate::Unknown };
                world.count(if fate == Fate::Refused {
                    "writes refused"
                } else {
                    "writes unknown"
                });
                history.keys[write.key].writes[write.write].fate = fate;
                let text = || {
                    format!("{} of {:?}: {fate:?}, {why:?}", write.write, place_text(&write.bound))
                };
                world.trace_event(CLIENTS + self.index, "gives up", &[], text);
                let hopeless =
                    why.response.as_ref().is_some_and(|response| !response.is_retryable());
                if write.can_fall_back {
                    self.fall_back(world, history, &write, why);
                } else if why.response == Some(RequestError::Crowded) {
                    world.find(
                        "honest responses",
                        "a client that cannot fall back was told that its key is crowded",
                    );
                }
                if fate == Fate::Unknown && !hopeless {
                    self.unknown.push(*write);
                }
            }
            Task::Operate { key, write, .. } => history.keys[key].writes[write].fate = fate,
            Task::Batch(tasks) => {
                for task in tasks {
                    self.fail(world, history, task, why);
                }
            }
        }
    }

    /// Sends an operation again without the session, if the native client would. The history has it
    /// as a second write. So the oracle lets it apply twice if the outcome of the first one is
    /// unknown, which must never be so for an addition.
    fn fall_back(
        &mut self,
        world: &mut World,
        history: &mut History,
        refused: &BoundWrite,
        why: &GiveUp,
    ) {
        let BoundWrite { key, bound, .. } = refused;
        let Write { operation, observed, fate, .. } = &history.keys[*key].writes[refused.write];
        let read = Observed { object: observed.clone(), contexts: bound.contexts.clone() };
        let place = &bound.place;
        let spec = &history.space_of(*key).spec;
        let intent = session::Intent {
            place,
            spec,
            operation,
            observed: &read,
            w: bound.w,
            quorum: bound.quorum,
            level: bound.level,
        };
        let operate = match next_form(&intent, why, |_| true) {
            None => return,
            Some(NextForm::WithoutSession(operate)) => operate,
            Some(NextForm::Rebound | NextForm::Repeated) => {
                return world
                    .find("honest responses", "a write without a value was refused for its date");
            }
        };
        if *fate != Fate::Refused && !operation.additions().is_empty() {
            world.find("additions count once", "an addition that may be stored has fallen back");
        }
        world.count(if *fate == Fate::Refused {
            "fallen back"
        } else {
            "fallen back after an unknown outcome"
        });

        let second = Write {
            operation: operation.clone(),
            observed: observed.clone(),
            bound: None,
            fate: Fate::Open,
        };
        let task = Task::Operate { key: *key, write: history.begin_write(*key, second), operate };
        let (op, running) = self.prepare(world, task, bound.grant.actor);
        self.running.insert(op, running);
        self.drive(world, history, op);
    }
}

/// Returns whether `found` lacks something that the reader has seen, but no acknowledged write that
/// it must show.
fn lacks_only_unacknowledged(task: &Task, found: &[u8]) -> bool {
    let Task::Read { get, floor, .. } = task else { return false };
    let found = Object::decode(found).expect("nodes send canonical objects");
    found.context().covers_all(floor)
        && get.min_ctx.as_ref().is_some_and(|seen| !found.context().covers_all(&opened(seen)))
}

/// Reports errors that a correct client must never get. `task` is `None` if the operation has
/// already ended.
pub(super) fn judge(world: &mut World, error: &RequestError, task: Option<&Task>) {
    // A read can show an unacknowledged write whose only copy is then lost
    // (docs/reference/guarantees.md).
    if let RequestError::ContextLost { object } = error
        && world.loses_a_disk()
        && task.is_none_or(|task| lacks_only_unacknowledged(task, object))
    {
        return;
    }
    let wrong = matches!(
        error,
        RequestError::BadRequest { .. }
            | RequestError::UnknownKeyspace { .. }
            | RequestError::KeyspaceGone { .. }
            | RequestError::ContextMismatch
            | RequestError::ContextInvalid { .. }
            | RequestError::ForgedContext
            | RequestError::ContextLost { .. }
            | RequestError::ClockSkew { .. }
            | RequestError::SessionExpired
            | RequestError::ForeignSession
            | RequestError::TooFewNodes { .. }
            | RequestError::Unsupported
            | RequestError::Incompatible { .. }
    );
    if wrong {
        world.find("honest responses", format!("a correct client was told: {error}"));
    }
}
