//! The random writes of documents: patches, whole writes, plain values and deletes, with and
//! without a session.
//!
//! Shape: some bound writes are held back, so that they are concurrent with later ones. Each is
//! repeated until it is *settled*: acknowledged by a strict quorum.

use std::time::Duration;

use serde_json::json;
use shoal_client::session::{BoundOperation, Intent, Observed, Verdict};
use shoal_protocol::client::{ClientResponse, DataRequest, Operate, QuorumMode, Write};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::{Element, Object, Operation, Patch, Value};
use shoal_protocol::time::Instant;

use super::filter::draw_scalar;
use super::ledger::{Binding, Document, Edit, Edits, FieldEdit, Form, MARKER};
use super::{Application, Awaited};
use crate::cluster::dice::Dice;
use crate::cluster::history::opened;
use crate::cluster::world::client_clock;

/// A write that is not settled: the indexes of its document and of its entry in the ledger.
#[derive(Debug)]
pub(super) struct Unsettled {
    document: usize,
    write: usize,
    /// `None` without a session.
    bound: Option<BoundOperation>,
}

impl Application<'_> {
    /// Binds a random write. `settled` was settled when the read of `observed` began.
    pub(super) fn write(&mut self, index: usize, observed: &Observed, settled: Edits) {
        if self.documents[index].spec.kind.has_versions() {
            return self.propose(index);
        }
        let world = &mut self.sim.world;
        let document = &mut self.documents[index];
        let is_blind = observed.contexts.is_empty();
        let now = client_clock(world.now, 0);
        let is_absent = !is_blind && observed.object.is_absent(document.spec.conflict(), now.wall);
        let Some(mut edit) = document.draw(&mut world.dice, world.now, is_absent) else { return };
        // A whole write that has read nothing could show hidden fields, unless tombstone GC has
        // purged them.
        if is_blind && edit.clears {
            return;
        }

        let w = world.dice.percent(15).then_some(1);
        let quorum = world.dice.percent(30).then_some(QuorumMode::Sloppy);
        let operation = &edit.operation();
        let intent = Intent {
            place: &document.place,
            spec: &document.spec,
            operation,
            observed,
            w,
            quorum,
            level: None,
        };
        let Some(session) = self.sessions.iter_mut().rev().nth(world.dice.index(2)) else { return };
        let Ok(mut bound) = session.bind(now, &intent) else {
            return world.count("writes not bound");
        };
        // In the ledger, a value keeps the expiry of its write, so no put may prolong unseen ones.
        bound.document_end = None;

        let delta = Object::decode(&bound.delta).expect("a session binds canonical deltas");
        let is_seen = |bound: &Binding| observed.object.context().covers_all(&bound.context);
        edit.seen = settled | document.select(|write| write.binding.as_ref().is_some_and(is_seen));
        edit.binding = Some(Binding {
            date: delta.hlc_max(),
            session: Some(bound.dot.actor),
            context: delta.context().clone(),
        });
        let unsettled =
            Unsettled { document: index, write: document.writes.len(), bound: Some(bound.clone()) };
        document.push(edit);
        if world.dice.percent(15) {
            self.on_written(unsettled, None);
        } else {
            self.send_as(
                bound.grant,
                DataRequest::Write(bound.request()),
                Awaited::Write(unsettled),
            );
        }
    }

    /// Lets a node bind a patch or a whole write. The ledger knows what that has seen only if all
    /// other writes are settled.
    pub(super) fn write_without_session(&mut self, index: usize) {
        let world = &mut self.sim.world;
        let document = &mut self.documents[index];
        // With `w` = 1, a node whose read fails binds the write to what one replica has, and the
        // ledger cannot know what that is
        // (docs/runbooks/split-network.md#writing-without-a-majority).
        if document.spec.class.w == 1 && document.spec.class.n > 1 {
            return;
        }
        let seen = document.settled_by(world.now);
        let Some(mut edit) = document.draw(&mut world.dice, world.now, seen == 0) else { return };

        // The node lets the fields of a patch end with their document. The ledger knows no expiry
        // of edits, so such a patch has only values.
        let ends = if edit.clears { Vec::new() } else { document.inherited_ends(world.now) };
        if ends.iter().any(Option::is_some) {
            edit.parts
                .retain(|(_, part)| !matches!(part, FieldEdit::Add(_) | FieldEdit::Insert(_)));
        }
        let operation = edit.operation();
        match ends[..] {
            [] => {}
            [end] => edit.expires_at = edit.expires_at.or(end),
            [..] => return,
        }
        if matches!(operation, Operation::Patch(_)) && seen == document.select(|_| true) {
            let unsettled =
                Unsettled { document: index, write: document.writes.len(), bound: None };
            document.push(Edit { seen, ..edit });
            let place = document.place.clone();
            let operate = Operate {
                place,
                operation,
                context: None,
                w: None,
                quorum: Some(QuorumMode::Strict),
                level: None,
                is_lifetime_new: false,
            };
            self.send(DataRequest::Operate(operate), Awaited::Write(unsettled));
        }
    }

    /// Sends one write of the outbox to a strict quorum.
    pub(super) fn repeat(&mut self) {
        if let Some(unsettled) = self.outbox.pop_front()
            && let Some(bound) = &unsettled.bound
        {
            let write = Write { w: None, quorum: Some(QuorumMode::Strict), ..bound.request() };
            self.send_as(bound.grant, DataRequest::Write(write), Awaited::Write(unsettled));
        }
    }

    pub(super) fn on_written(
        &mut self,
        unsettled: Unsettled,
        response: Option<Result<ClientResponse, RequestError>>,
    ) {
        let world = &mut self.sim.world;
        let edit = &mut self.documents[unsettled.document].writes[unsettled.write];
        let mut verdict = match &response {
            Some(Ok(ClientResponse::Written(written)))
                if written.fallbacks == 0 && !written.weak =>
            {
                world.count(if unsettled.bound.is_some() {
                    "acks"
                } else {
                    "acks without a session"
                });
                edit.settled_at = Some(world.now);
                edit.binding.get_or_insert(Binding {
                    date: written.hlc,
                    session: None,
                    context: opened(&written.context),
                });
                Verdict::Applied
            }
            Some(Err(error)) if !error.may_have_happened() => Verdict::Refused,
            _ => Verdict::Unknown,
        };

        let Some(bound) = &unsettled.bound else {
            return edit.is_refused = verdict == Verdict::Refused;
        };
        if let Some(session) =
            self.sessions.iter_mut().find(|session| session.grant() == bound.grant)
        {
            verdict = session.verdict(bound.dot, verdict);
        }
        edit.is_refused = verdict == Verdict::Refused;
        if verdict == Verdict::Unknown
            && !matches!(response, Some(Err(error)) if !error.is_retryable())
        {
            self.outbox.push_back(unsettled);
        }
    }
}

impl Document {
    /// Draws the next write; `None` if the document takes none now.
    pub(super) fn draw(&self, dice: &mut Dice, now: Instant, is_absent: bool) -> Option<Edit> {
        let left = self.writes_max - self.writes.len();
        let is_busy = self.select(|write| write.settled_at.is_none()).count_ones() >= UNSETTLED_MAX;
        if left == 0 || is_busy || self.select(|write| write.binding.is_none()) != 0 {
            return None;
        }

        let expires_at =
            dice.percent(12).then(|| client_clock(now + Duration::from_secs(3), 0).wall);
        let mut edit = Edit { clears: true, begun_at: now, expires_at, ..Edit::default() };
        let number = self.writes.len();
        if left == 1 || dice.percent(12) {
            return Some(edit);
        }
        if self.form == Form::Plain {
            let value = json!({"a": draw_value(dice), "b": draw_value(dice), "m": {"c": draw_value(dice)}, "n": number});
            edit.parts.push(("", FieldEdit::Put(value.to_string())));
            return Some(edit);
        }

        // With its number, no write looks like another one.
        edit.parts.push(("/n", FieldEdit::Put(number.to_string())));
        edit.clears = dice.percent(if is_absent { 80 } else { 12 });
        edit.parts.extend(edit.clears.then(|| (MARKER, FieldEdit::Put(String::new()))));
        for (field, form) in [("/a", self.form), ("/b", Form::Register), ("/m/c", Form::Register)] {
            let part = match form {
                _ if dice.percent(if edit.clears { 15 } else { 45 }) => continue,
                _ if !edit.clears && dice.percent(12) => FieldEdit::Remove,
                Form::Counter => FieldEdit::Add(dice.pick(&[1, 1, 2, -1])),
                Form::Set if !edit.clears && dice.percent(30) => {
                    FieldEdit::Discard(dice.pick(&[0, 1, 2, 3]))
                }
                Form::Set => FieldEdit::Insert(dice.pick(&[0, 1, 2, 3])),
                Form::Register | Form::Plain => FieldEdit::Put(draw_value(dice).to_string()),
            };
            edit.parts.push((field, part));
        }
        Some(edit)
    }
}

impl Edit {
    fn operation(&self) -> Operation {
        let parts = self.parts.iter().filter(|(field, _)| *field != MARKER).map(|(field, part)| {
            let operation = match part {
                FieldEdit::Put(json) => Operation::Put { value: Value::json(json.clone()) },
                FieldEdit::Remove => Operation::Delete,
                FieldEdit::Add(by) => Operation::CounterAdd { by: *by },
                FieldEdit::Insert(element) => Operation::SetAdd { element: Element::Int(*element) },
                FieldEdit::Discard(element) => {
                    Operation::SetRemove { element: Element::Int(*element) }
                }
            };
            (field.split('/').skip(1).map(String::from).collect(), operation)
        });
        let mut operation = match &self.parts[..] {
            [] => Operation::Delete,
            [("", FieldEdit::Put(json))] => Operation::Replace { value: Value::json(json.clone()) },
            _ if self.clears => {
                Operation::Patch(Patch::whole(parts.collect()).expect("the fields differ"))
            }
            _ => Operation::Patch(Patch::new(parts.collect()).expect("the fields differ")),
        };
        operation.expire_values_by_default(self.expires_at);
        operation
    }
}

fn draw_value(dice: &mut Dice) -> serde_json::Value {
    match dice.index(100) {
        // A row with so many terms is not indexed by them. Every lookup returns it instead.
        0 => (-260..2).collect(),
        1..=15 => (0..dice.index(4)).map(|_| draw_scalar(dice)).collect(),
        _ => draw_scalar(dice),
    }
}

/// Each unsettled write of a document doubles its readings, and so weakens the checks.
const UNSETTLED_MAX: u32 = 3;
