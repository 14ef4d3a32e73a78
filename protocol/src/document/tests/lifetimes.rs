//! Compares documents whose additions have a lifetime with the model of fields.

use shoal_testkit::fields::{Change, History, Json, Mode, Request, Writer, path};
use shoal_testkit::tier;

use crate::document::Document;
use crate::object::patch::tests::lifetimes::delta_at;
use crate::object::patch::tests::{add, patch};
use crate::object::{Conflict, Element, Object, Operation, Value};
use crate::time::WallTime;

#[test]
fn additions_with_lifetimes_agree_with_the_model() {
    for (conflict, mode) in [(Conflict::Lww, Mode::Lww), (Conflict::Siblings, Mode::Siblings)] {
        for number in tier::sample("histories", 200, 0..2 * CHOICES_COUNT.pow(3)) {
            compare(conflict, mode, number);
        }
    }
}

/// Plays the history with this number: three writes, each of which may miss the one before it.
fn compare(conflict: Conflict, mode: Mode, number: usize) {
    let mut states = vec![(Object::default(), History::new(mode)); 2];
    for step in 1..=3_u16 {
        let choice = number / 2 / CHOICES_COUNT.pow(u32::from(step) - 1) % CHOICES_COUNT;
        let date = 10 * u64::from(step);
        let write = |json: Json| {
            (Operation::Replace { value: Value::json(json.to_string()) }, Change::Write(json))
        };
        let (part, change) = match (choice / 2, number % 2) {
            (0..3, 0) => (add(1 << step), Change::Add(1 << step)),
            (0..3, _) => (
                Operation::SetAdd { element: Element::Text((step % 2).to_string()) },
                Change::Append((step % 2).to_string()),
            ),
            (3..5, 0) => write(Json::Number(100)),
            (3..5, _) => write(Json::Array(vec!["a".into()])),
            _ => (Operation::Delete, Change::Unset),
        };
        let expires_at = [None, Some(date + 5), Some(date + 25)][choice / 2 % 3];
        let mut operation = patch(&[("f", part)]);
        operation.expire_by_default(expires_at.map(WallTime));

        let seen = &states[usize::from(step) - choice % 2];
        let (mut object, mut model) = states[usize::from(step)].clone();
        let author = Writer {
            actor: step.into(),
            date,
            made_at: date,
            expires_at,
            seen: Some(&seen.1),
            found: None,
        };
        model.merge(
            &author.bind_with_expiry_marks(&Request::Patch(vec![(path("f"), change)]), &model),
        );
        object.merge_into(&delta_at(date, step, &operation, &seen.0));
        if conflict.is_lww() {
            object.merge_into(&Object::of_context(object.lww_losers()));
            model.prune();
        }
        object.expire(conflict, WallTime(date));
        for now in [date, date + 7, 99] {
            let shown = Document::of(&object.view(conflict, WallTime(now))).map(|shown| shown.json);
            assert_eq!(
                shown,
                model.read(now).map(|read| read.value.to_string()),
                "{mode:?} {number} {step} {now}"
            );
        }
        states.push((object, model));
    }
}

/// Three additions, two values and a removal, each with a current or an outdated read.
const CHOICES_COUNT: usize = 12;
