//! Tests of puts that keep edits: with the contexts that HTTP gives out, and at their limits.
//! `protocol/tests/laws/fields/editors.rs` tries all short histories.

use crate::causality::Context;
use crate::document::{Document, merge_patch, whole_write};
use crate::error::RequestError;
use crate::id::Actor;
use crate::object::{
    Conflict, Element, Limits, Numbered, Object, Operation, Patch, SeenTotals, validate_concurrent,
};
use crate::time::{Day, WallTime};

const NOW: WallTime = WallTime(5);

/// A key whose writes pass all checks of a node.
#[derive(Default)]
struct Key {
    object: Object,
    /// The day of new sessions, and the number of the last one.
    day: u16,
    sessions_count: u64,
}

/// What a client knows: a context, and the totals if it is that of a read.
type After = (Context, Option<SeenTotals>);

impl Key {
    fn with(json: &str) -> Self {
        let mut key = Self::default();
        key.write(&whole_write(json).unwrap(), None).unwrap();
        key
    }

    fn read(&self) -> After {
        (self.object.context().clone(), Some(SeenTotals::of(&self.object)))
    }

    /// Writes in a new session. Returns the context of the response.
    fn write(
        &mut self,
        operation: &Operation,
        after: Option<&After>,
    ) -> Result<After, RequestError> {
        self.sessions_count += 1;
        let session = Actor::session(self.day, self.sessions_count);
        self.write_as(session, operation, after)
    }

    fn write_as(
        &mut self,
        session: Actor,
        operation: &Operation,
        after: Option<&After>,
    ) -> Result<After, RequestError> {
        let found = &self.object;
        let seen = after.map(|(context, _)| context);
        found.check_write(operation, Conflict::DeleteWins, seen, NOW)?;
        let number = u32::try_from(found.context().max(session) >> 16).unwrap() + 1;
        let seen_totals = after.and_then(|(_, totals)| totals.as_ref());
        let delta = Numbered { session, number, operation, seen, seen_totals }.bind(found, NOW)?;

        let delta = Object::decode_delta(&delta.encode()).unwrap();
        delta.authored_by(session, found.context(), Day::NONE).unwrap();
        validate_concurrent(found, &delta, &Limits::default(), NOW, true)?;
        self.object.merge_into(&delta);
        self.object.prune_lww();
        Ok((delta.written_context(), None))
    }

    fn shown(&self) -> String {
        Document::of(&self.object.view(Conflict::DeleteWins, NOW)).unwrap().json
    }
}

fn edit(by: i64, element: i64) -> Operation {
    let parts = vec![
        (vec!["n".into()], Operation::CounterAdd { by }),
        (vec!["tags".into()], Operation::SetAdd { element: Element::Int(element) }),
    ];
    Operation::Patch(Patch::new(parts).unwrap())
}

#[test]
fn the_context_of_a_write_lets_the_next_one_replace_what_it_has_kept() {
    for first in [whole_write, merge_patch] {
        for (second, expected) in [
            (merge_patch(r#"{"n":5,"tags":[1]}"#), r#"{"n":5,"tags":[1]}"#),
            (merge_patch(r#"{"n":null,"tags":null}"#), "{}"),
        ] {
            let mut key = Key::with(r#"{"n":0,"tags":[1]}"#);
            key.write(&edit(100, 2), None).unwrap();
            let written = key.write(&first(r#"{"n":100,"tags":[1,2]}"#).unwrap(), None).unwrap();
            key.write(&second.unwrap(), Some(&written)).unwrap();
            assert_eq!(key.shown(), expected);
        }
    }
}

#[test]
fn puts_keep_thousands_of_scattered_elements_also_after_tombstone_gc() {
    for is_purged in [false, true] {
        let mut key = Key::with(r#"{"n":0,"tags":[]}"#);
        let mut ada = key.read();
        for element in 0..5_000 {
            key.write_as(Actor::session(0, 99), &edit(1, element), None).unwrap();
        }
        let expected = key.shown();
        if is_purged {
            key.day = 20;
            key.object.purge(Day(10));
            ada.1 = None;
        }

        key.write(&whole_write(&expected).unwrap(), Some(&key.read())).unwrap();
        let stale = key.write(&whole_write(r#"{"n":0,"tags":[]}"#).unwrap(), Some(&ada));
        // A context cannot tell which part of a sum it has seen.
        assert_eq!(stale.err(), is_purged.then_some(RequestError::CounterChanged));
        assert_eq!(key.shown(), expected);
        assert!(key.object.has_edits(&["tags".into()]) && key.object.has_edits(&["n".into()]));
    }
}

#[test]
fn a_replaced_object_keeps_the_edits_of_its_members() {
    let replace = |n: &str| {
        let Ok(Operation::Patch(patch)) = merge_patch(&format!(r#"{{"stats":{{"n":{n}}}}}"#))
        else {
            unreachable!()
        };
        let parts = patch.parts().map(|(path, part)| (path.clone(), part.clone())).collect();
        Operation::Patch(Patch::replacing(parts, vec![vec!["stats".into()]]).unwrap())
    };
    let mut key = Key::with(r#"{"stats":{"n":0}}"#);
    let ada = key.read();
    let add = (vec!["stats".into(), "n".into()], Operation::CounterAdd { by: 100 });
    key.write(&Operation::Patch(Patch::new(vec![add]).unwrap()), None).unwrap();
    key.write(&replace("100"), Some(&key.read())).unwrap();
    key.write(&replace("0"), Some(&ada)).unwrap();
    assert_eq!(key.shown(), r#"{"stats":{"n":100}}"#);
}

#[test]
fn a_patch_needs_a_context_of_the_present_document() {
    let paid = merge_patch(r#"{"paid":true}"#).unwrap();
    let mut key = Key::with(r#"{"guest":"Ada"}"#);
    let earlier = [key.read(), key.write(&paid, None).unwrap()];
    key.write(&Operation::Delete, None).unwrap();
    let created = key.write(&whole_write(r#"{"guest":"Ben"}"#).unwrap(), None).unwrap();

    for after in &earlier {
        assert_eq!(key.write(&paid, Some(after)), Err(RequestError::NoDocument));
    }
    // The context of a patch has only a few dots, and must still name its document.
    let patched = key.write(&paid, Some(&created)).unwrap();
    key.write(&paid, Some(&patched)).unwrap();
}
