//! Tests of puts that keep edits: with the contexts that HTTP gives out, and at their limits.
//! `protocol/tests/laws/fields/editors.rs` tries all short histories.

use shoal_testkit::tier;

use crate::causality::{Context, Dot};
use crate::document::{Document, merge_patch, whole_write};
use crate::error::RequestError;
use crate::id::Actor;
use crate::object::{
    Conflict, ContentType, Element, Limits, MARKER_FIELD, Mint, Numbered, Object, Operation, Patch,
    SeenTotals, Value, bind, validate_concurrent,
};
use crate::time::{Day, Hlc, WallTime};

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
        Ok((delta.written_context(), delta.is_patch().then_some(SeenTotals::OF_PATCH)))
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

fn remove(element: i64) -> Operation {
    let operation = Box::new(Operation::SetRemove { element: Element::Int(element) });
    Operation::MapUpdate { field: "tags".into(), operation }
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
fn the_context_of_a_patch_revives_no_edits_that_an_unseen_put_has_taken_up() {
    let mut key = Key::with(r#"{"n":10,"tags":[1,2]}"#);
    let titled = key.write(&merge_patch(r#"{"title":true}"#).unwrap(), None).unwrap();
    key.write(&edit(-3, 3), None).unwrap();
    key.write(&remove(1), None).unwrap();
    key.write(&whole_write(r#"{"n":50,"tags":[2,3]}"#).unwrap(), Some(&key.read())).unwrap();
    key.write(&edit(-1, 4), None).unwrap();

    key.write(&merge_patch(r#"{"n":20,"tags":[1,2]}"#).unwrap(), Some(&titled)).unwrap();
    assert_eq!(key.shown(), r#"{"n":19,"tags":[1,2,4]}"#);
}

#[test]
fn a_further_sibling_gets_no_edits_that_a_put_has_taken_up() {
    let mut key = Key::with(r#"{"n":10,"tags":[1,2]}"#);
    key.write(&edit(-3, 3), None).unwrap();
    key.write(&remove(1), None).unwrap();
    key.write(&whole_write(r#"{"n":7,"tags":[2,3]}"#).unwrap(), None).unwrap();
    for (field, json) in [("n", "20"), ("tags", "[1]")] {
        let operation = Box::new(Operation::AddSibling { value: Value::json(json) });
        key.write(&Operation::MapUpdate { field: field.into(), operation }, None).unwrap();
    }
    assert_eq!(key.shown(), r#"{"n":20,"tags":[1]}"#);
}

#[test]
fn the_removal_of_an_element_reaches_no_later_document() {
    let mut key = Key::with(r#"{"tags":[1]}"#);
    let earlier = key.read();
    key.write(&Operation::Delete, None).unwrap();
    key.write(&whole_write(r#"{"tags":[1]}"#).unwrap(), None).unwrap();
    assert_eq!(key.write(&remove(1), Some(&earlier)), Err(RequestError::NoDocument));
}

#[test]
fn an_invented_birth_blocks_no_patch_and_enters_no_context() {
    // The MessagePack of `[earlier_count, actor, n, date]`.
    let birth = vec![0x94, 0x7f, 0x05, 0x7f, 0x00];
    let value =
        Value { content_type: ContentType::MessagePack, bytes: birth.into(), expires_at: None };
    let operation = Box::new(Operation::Put { value });
    let forging = Operation::MapUpdate { field: MARKER_FIELD.into(), operation };
    let mint = Mint { dot: Dot { actor: Actor(9), n: 1 }, prev: 0, hlc: Hlc(1), total: None };
    let mut key =
        Key { object: bind(&forging, &mint, &Object::default()).unwrap(), ..Key::default() };
    assert!(key.object.context_with_birth().covers(Dot { actor: Actor(5), n: 0x7f }));

    let (written, _) = key.write(&edit(1, 1), Some(&key.read())).unwrap();
    assert_eq!(written.max(Actor(5)), 0);
}

#[test]
fn puts_keep_thousands_of_scattered_elements_also_after_tombstone_gc() {
    for is_purged in [false, true] {
        let mut key = Key::with(r#"{"n":0,"tags":[]}"#);
        let mut ada = key.read();
        for element in 0..tier::count("elements", [1_500, 1_500, 5_000]) {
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
