//! Editors read a document and put it back unchanged, in every order with edits, deletes, expiry,
//! tombstone GC and the puts of 0.3.0.
//!
//! Shape: a search through all sequences of steps up to a length. After each step, the replica must
//! agree with the model. As long as nothing was removed on purpose, it must also show every edit,
//! which is checked without the model.

use std::collections::BTreeSet;

use proptest::prelude::*;
use shoal_protocol::document::Document;
use shoal_protocol::object::{Object, Operation, bind};
use shoal_protocol::time::Hlc;
use shoal_testkit::fields::{Change, Json, Mode, Request, path};
use shoal_testkit::tier;

use super::cluster::Cluster;
use super::twin::{Twin, date_of};

#[test]
fn unchanged_puts_keep_all_edits_under_lww() {
    search_all(Mode::Lww);
}

#[test]
fn unchanged_puts_keep_all_edits_under_delete_wins() {
    search_all(Mode::DeleteWins);
}

#[test]
fn unchanged_puts_keep_all_edits_under_siblings() {
    search_all(Mode::Siblings);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A site adds to the number, and adds or removes an element.
    Edit,
    Read(usize),
    /// An editor puts back what it has read last.
    Put(usize),
    /// A client reads and puts as 0.3.0 did, which resets all edits that it has seen.
    ResettingPut,
    Delete,
    /// A client reads and puts with a lifetime, which then ends.
    Expire,
    /// All actors end, and one replica purges them.
    Collect,
}

#[derive(Clone)]
struct Scene {
    cluster: Cluster,
    copies: [Twin; 2],
    /// The number and the elements after all edits; `None` once a step may have removed some.
    expected: Option<(i64, BTreeSet<String>)>,
    edits_count: usize,
}

fn search_all(mode: Mode) {
    let mut cluster = Cluster::new(mode);
    cluster.create().expect("the first put succeeds");
    let copies = std::array::from_fn(|_| cluster.replicas[0].clone());
    let expected = Some((10, ["a".to_owned(), "b".to_owned()].into()));
    let scene = Scene { cluster, copies, expected, edits_count: 0 };
    search(&scene, &mut Vec::new(), tier::count("steps", [4, 4, 5]));
}

fn search(scene: &Scene, steps: &mut Vec<Step>, left: u32) {
    for step in STEPS {
        steps.push(step);
        let mut next = scene.clone();
        next.cluster.log.clear();
        if let Err(error) = next.take(step).and_then(|()| next.check()) {
            panic!("{steps:?}: {error}");
        }
        if left > 1 {
            search(&next, steps, left - 1);
        }
        steps.pop();
    }
}

impl Scene {
    fn take(&mut self, step: Step) -> Result<(), TestCaseError> {
        self.cluster.now.0 += 100;
        let present = self.cluster.replicas[0].clone();
        match step {
            Step::Edit => return self.edit(&present),
            Step::Read(editor) => self.copies[editor] = present,
            Step::Put(editor) => self.put_back(1 + editor, &self.copies[editor].clone(), None)?,
            Step::ResettingPut => self.put_resetting(&present)?,
            Step::Delete => self.write(SITE, Request::Delete, &present, None)?,
            Step::Expire => {
                self.put_back(SITE, &present, Some(200))?;
                self.cluster.now.0 += 200;
                self.cluster.sweep(0)?;
            }
            Step::Collect => {
                self.cluster.end_sessions()?;
                self.cluster.purge(0)?;
            }
        }
        // An editor that stays away beyond tombstone GC can bring a removed element back.
        let is_forgotten = matches!(step, Step::Collect) && self.edits_count > 1;
        if matches!(step, Step::ResettingPut | Step::Delete | Step::Expire) {
            self.expected = None;
        } else if let Some((_, elements)) = self.expected.as_mut().filter(|_| is_forgotten) {
            elements.clear();
        }
        Ok(())
    }

    fn edit(&mut self, present: &Twin) -> Result<(), TestCaseError> {
        self.edits_count += 1;
        let by = 1 << self.edits_count;
        let added = self.edits_count.to_string();
        let is_removal = self.edits_count == 2;
        if let Some((number, elements)) = &mut self.expected {
            *number += by;
            if is_removal {
                elements.remove("a");
            } else if !elements.is_empty() {
                elements.insert(added.clone());
            }
        }
        let element = if is_removal { Change::Remove("a".into()) } else { Change::Append(added) };
        let parts = vec![(path("a"), element), (path("n"), Change::Add(by))];
        self.write(SITE, Request::Patch(parts), present, None)
    }

    fn put_back(
        &mut self,
        client: usize,
        copy: &Twin,
        lifetime_ms: Option<u64>,
    ) -> Result<(), TestCaseError> {
        match self.shown(copy) {
            Some(put) => self.write(client, put, copy, lifetime_ms),
            None => Ok(()),
        }
    }

    /// Stores the delta that 0.3.0 made of a put: a delete, and values that include nothing.
    fn put_resetting(&mut self, present: &Twin) -> Result<(), TestCaseError> {
        let Some(put) = self.shown(present) else { return Ok(()) };
        let cluster = &mut self.cluster;
        let session = cluster.session(SITE);
        let mut dated = cluster.date(SITE, Request::Delete, present.object.hlc_max(), None);
        let delete = cluster.bind(session, &dated, Some(present), None)?;
        dated.request = put;

        let mut delta = cluster.bind(session, &dated, None, None)?;
        let operation = dated.operation(cluster.conflict);
        let context = Object::of_context(present.object.context().clone());
        delta.object = bind(&operation, &cluster.mint(session, &operation, dated.date), &context)?;
        let mint = cluster.mint(session, &Operation::Delete, Hlc::default());
        let resets = bind(&Operation::Delete, &mint, &present.object)?.removal(session);
        delta.merge(&Twin { object: resets, ..delete });
        cluster.store(0, session, &dated, delta).map(drop)
    }

    fn write(
        &mut self,
        client: usize,
        request: Request,
        seen: &Twin,
        lifetime_ms: Option<u64>,
    ) -> Result<(), TestCaseError> {
        let cluster = &mut self.cluster;
        let session = cluster.session(client);
        let dated = cluster.date(client, request, seen.object.hlc_max(), lifetime_ms);
        let delta = cluster.bind(session, &dated, Some(seen), None)?;
        if !cluster.accepts(0, &delta.object, true) {
            prop_assert!(self.expected.is_none(), "a write is refused, although nothing was reset");
            return Ok(());
        }
        cluster.store(0, session, &dated, delta).map(drop)
    }

    /// Returns the put of what `copy` shows; `None` if it shows no document.
    fn shown(&self, copy: &Twin) -> Option<Request> {
        let Json::Object(fields) = copy.model.read(date_of(self.cluster.now))?.value else {
            return None;
        };
        Some(Request::Put(fields))
    }

    fn check(&self) -> Result<(), TestCaseError> {
        // The other replicas have not purged, and a merge with them must change nothing.
        let Cluster { conflict, now, replicas, .. } = &self.cluster;
        let mut merged = replicas[1].clone();
        merged.merge(&replicas[0]);
        merged.check(*conflict, *now)?;
        replicas[0].check_encoding(*conflict, *now)?;

        let Some((number, elements)) = &self.expected else { return Ok(()) };
        let shown = Document::of(&replicas[0].object.view(*conflict, *now)).expect("none deletes");
        let value: serde_json::Value = serde_json::from_str(&shown.json)?;
        prop_assert_eq!(value["n"].as_i64(), Some(*number));
        prop_assert!(!shown.conflicts.contains_key("n"), "{:?}", shown);
        if !elements.is_empty() {
            let array = serde_json::from_value::<BTreeSet<String>>(value["a"].clone())?;
            prop_assert_eq!(&array, elements);
        }
        Ok(())
    }
}

/// The client with the right clock. That of the first editor is slow, and that of the second fast.
const SITE: usize = 0;
const STEPS: [Step; 9] = [
    Step::Edit,
    Step::Read(0),
    Step::Read(1),
    Step::Put(0),
    Step::Put(1),
    Step::ResettingPut,
    Step::Delete,
    Step::Expire,
    Step::Collect,
];
