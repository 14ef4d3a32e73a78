//! Histories of updates and deletes by condition that are killed midway, and resumed.
//!
//! Shape: one bulk change goes through a table in small pages. A page can lose its response, lose
//! its node, or be sent twice, and is then repeated from its cursor: at once, or after the keys
//! have forgotten its writes. Meanwhile a *service* writes the rows that the page is about to
//! write.
//!
//! The checker reads all rows at the end:
//!
//! - Each row is changed once, unless the service has taken it out of the query first, or the
//!   change has reported it as uncertain.
//! - No write of the service is lost.
//! - The counts agree with the rows. In a keyspace that merges, a repeated page cannot see a delete
//!   of its earlier attempt that is still on its way. If the service has written that row, it
//!   counts as skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value as Json, json};
use shoal_core::rules::Rule;
use shoal_protocol::address::KeyspaceName;
use shoal_protocol::bulk::{
    BulkCounts, BulkCursor, BulkEdit, BulkProgress, BulkRequest, Rename, RowRefusal,
};
use shoal_protocol::client::{
    ClientRequest, ClientResponse, DataRequest, KeyspaceKind, KeyspaceSpec, Operate, Scan,
    ScanScope,
};
use shoal_protocol::conditional::{
    Change, Condition, ConditionalWrite, IdempotencyKey, Proposal, Stamp, WriteOptions,
};
use shoal_protocol::document::{Document, ValuePatch, merge_patch, whole_write};
use shoal_protocol::error::RequestError;
use shoal_protocol::id::KeyspaceId;
use shoal_protocol::object::{Conflict, Operation, Patch, Value};
use shoal_protocol::query::Query;

use super::dice::Dice;
use super::faults::Act;
use super::paper::quiet_with;
use super::stage::{CONSISTENT, Stage, USUAL};
use super::world::Outcome;

/// What a history does to its rows, and in which kind of keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// Add to the field by which the query would be ordered, in a consistent keyspace.
    Add,
    Rename {
        is_consistent: bool,
    },
    Delete {
        is_consistent: bool,
    },
}

/// The result of a history.
#[derive(Debug, Default)]
pub struct BulkReport {
    /// The promises that were broken.
    pub findings: Vec<String>,
    /// What has happened at least once.
    pub events: BTreeSet<&'static str>,
}

struct BulkHistory {
    stage: Stage,
    dice: Dice,
    job: Job,
    /// The request for the next page.
    request: BulkRequest,
    /// The rows that a request may have written so far.
    exposed: BTreeSet<u32>,
    /// Those that several requests may have written.
    repeated: BTreeSet<u32>,
    /// The rows that the service has tried to take out of the query, each with whether the change
    /// must therefore leave it as the service has.
    claimed: BTreeMap<u32, bool>,
    /// The rows whose claims were acknowledged.
    taken_out: BTreeSet<u32>,
    uncertain: BTreeSet<u32>,
    /// The rows whose keys may have forgotten a write of the change.
    forgetful: BTreeSet<u32>,
    report: BulkReport,
}

impl Job {
    pub const ALL: [Self; 5] = [
        Self::Add,
        Self::Rename { is_consistent: true },
        Self::Rename { is_consistent: false },
        Self::Delete { is_consistent: true },
        Self::Delete { is_consistent: false },
    ];

    const fn spec(self) -> KeyspaceSpec {
        match self {
            Self::Rename { is_consistent: false } | Self::Delete { is_consistent: false } => {
                KeyspaceSpec { kind: KeyspaceKind::merging(Conflict::DeleteWins), ..USUAL }
            }
            Self::Add | Self::Rename { .. } | Self::Delete { .. } => CONSISTENT,
        }
    }

    fn request(self, keyspace: KeyspaceId, page_rows: u32) -> BulkRequest {
        let (filter, edit) = match self {
            Self::Add => {
                let addition = (vec!["n".to_owned()], Operation::CounterAdd { by: AMOUNT });
                let patch = ValuePatch::encode_parts(&Patch::new(vec![addition]).unwrap());
                let edit = BulkEdit::Update { patch, renames: Vec::new() };
                (r#"{"state": "old", "n": {"lt": 40}}"#, edit)
            }
            Self::Rename { .. } => {
                let rename =
                    Rename { from: "fw".parse().unwrap(), to: "firmware".parse().unwrap() };
                let edit = BulkEdit::Update { patch: Value::json("{}"), renames: vec![rename] };
                (r#"{"fw": {"exists": true}}"#, edit)
            }
            Self::Delete { .. } => (r#"{"state": "old"}"#, BulkEdit::Delete),
        };
        BulkRequest {
            keyspace_name: KeyspaceName::new(KEYSPACE).unwrap(),
            scan: Scan::new(keyspace, ScanScope::Keyspace, page_rows),
            query: Query::parse_where(filter).unwrap(),
            edit,
            is_dry_run: false,
        }
    }
}

/// Plays the history of a seed, in which the nodes may break a rule.
#[must_use]
pub fn run(seed: u64, job: Job, broken: Option<Rule>) -> BulkReport {
    Rule::break_only(broken);
    let mut history = BulkHistory::new(seed, job);
    match history.change_all() {
        Some(counts) => history.check(counts),
        None => history.report.findings.push("the change does not end".into()),
    }
    Rule::break_only(None);

    let BulkHistory { stage, mut report, .. } = history;
    report.findings.extend(stage.0.world.findings.iter().cloned());
    report
}

impl BulkHistory {
    fn new(seed: u64, job: Job) -> Self {
        let mut stage = Stage(quiet_with(NODES_COUNT, 0, |it| it.network.delay_us = (200, 3_000)));
        stage.rest();
        let keyspace = stage.create_as(KEYSPACE, job.spec());
        for row in 0..ROWS_COUNT {
            let json = json!({ "state": "old", "n": row, "fw": "old" }).to_string();
            if job.spec().kind.has_versions() {
                let put = Change::Put { value: Value::json(json), condition: Condition::Always };
                stage.decide(0, keyspace, row, put).unwrap().unwrap();
            } else {
                stage.operate(0, keyspace, row, whole_write(&json).unwrap()).unwrap();
            }
        }

        let mut dice = Dice::new(seed);
        let request = job.request(keyspace, dice.pick(&[3, 5, 8]));
        Self {
            stage,
            dice,
            job,
            request,
            exposed: BTreeSet::new(),
            repeated: BTreeSet::new(),
            claimed: BTreeMap::new(),
            taken_out: BTreeSet::new(),
            uncertain: BTreeSet::new(),
            forgetful: BTreeSet::new(),
            report: BulkReport::default(),
        }
    }

    /// Follows the cursors to the end, and returns the last counts.
    fn change_all(&mut self) -> Option<BulkCounts> {
        for _ in 0..ATTEMPTS_MAX {
            let Some(BulkProgress { counts, refusals, cursor }) = self.try_page() else { continue };
            for refused in refusals {
                let row = self.number_of(&refused.key);
                if refused.reason != RowRefusal::Uncertain || !self.forgetful.contains(&row) {
                    self.report.findings.push(format!("row {row} is refused: {}", refused.reason));
                }
                self.report.events.insert("uncertain rows");
                self.uncertain.insert(row);
            }
            let Some(cursor) = cursor else { return Some(counts) };
            self.request.scan.cursor = Some(cursor.0);
        }
        None
    }

    /// Sends the next page among the writes of the service. Returns its result, unless that is
    /// lost.
    fn try_page(&mut self) -> Option<BulkProgress> {
        let cursor = BulkCursor::of(&self.request).expect("nodes make valid cursors");
        let listed: Vec<u32> = cursor.listed.iter().map(|row| self.number_of(&row.key)).collect();
        if let Some(row) = self.unclaimed(&listed).filter(|_| self.dice.percent(30)) {
            let write = self.claim(row);
            let attempt = self.send(&write);
            self.settle_claim(row, &write, attempt);
        }

        let node = self.dice.index(NODES_COUNT);
        let page = ClientRequest::Data(DataRequest::Bulk(Box::new(self.request.clone())));
        let attempt = self.stage.send_in_background(node, page.clone());
        let hedge = self.dice.percent(15).then(|| self.send(&page));
        for row in &listed {
            if !self.exposed.insert(*row) || hedge.is_some() {
                self.repeated.insert(*row);
            }
        }
        let mut claims = Vec::new();
        for _ in 0..2 {
            self.stage.0.run_for(self.dice.micros((0, 3_000)));
            if let Some(row) = self.unclaimed(&listed) {
                let write = self.claim(row);
                claims.push((row, self.send(&write), write));
            }
        }

        let is_crash = self.dice.percent(20);
        if is_crash {
            self.stage.0.run_for(self.dice.micros((0, 10_000)));
            self.stage.act(Act::Crash(node));
            self.report.events.insert("crashed coordinators");
        }
        let response = self.response(attempt);
        if let Some(hedge) = hedge {
            self.response(hedge);
        }
        if is_crash {
            self.stage.act(Act::Boot(node));
            self.stage.pause(3);
        }
        for (row, attempt, write) in claims {
            self.settle_claim(row, &write, attempt);
        }

        // The client is killed before it has saved the new cursor.
        if self.dice.percent(30) {
            self.report.events.insert("lost responses");
            if self.job.spec().kind.has_versions() && self.dice.percent(40) {
                self.let_keys_forget(&listed);
            }
            return None;
        }
        let Ok(ClientResponse::Page(page)) = response? else { return None };
        BulkProgress::from_page(page)
    }

    /// Waits until stored results are old, and lets the service push them out of some rows.
    fn let_keys_forget(&mut self, listed: &[u32]) {
        self.stage.pause(20);
        // The writes of earlier pauses have raised what the other rows have forgotten, too.
        self.forgetful.extend(listed);
        for row in self.dice.some(listed.to_vec()) {
            for _ in 0..3 {
                let touch = self.patch(row, r#"{"seen": true}"#, None);
                self.stage.response_to(0, &touch).expect("all nodes run");
            }
        }
        self.report.events.insert("late repetitions");
    }

    fn unclaimed(&mut self, listed: &[u32]) -> Option<u32> {
        let row = *listed.get(self.dice.index(listed.len() + 1))?;
        (!self.claimed.contains_key(&row)).then_some(row)
    }

    /// Returns the write by which the service takes a row out of the query.
    fn claim(&mut self, row: u32) -> ClientRequest {
        // Under `delete_wins`, a delete that has read the row before wins over the service.
        let is_binding =
            self.job != Job::Delete { is_consistent: false } || !self.exposed.contains(&row);
        self.claimed.insert(row, is_binding);
        match self.job {
            Job::Add => self.patch(row, r#"{"state": "kept"}"#, Some(json!({ "n": row }))),
            Job::Rename { .. } => self.patch(row, r#"{"firmware": "new", "fw": null}"#, None),
            Job::Delete { .. } => self.patch(row, r#"{"state": "kept"}"#, None),
        }
    }

    /// Repeats a claim until its outcome is known. One that comes too late binds nothing.
    fn settle_claim(&mut self, row: u32, write: &ClientRequest, mut attempt: u64) {
        for _ in 0..ATTEMPTS_MAX {
            match self.response(attempt) {
                Some(Ok(ClientResponse::Written(_) | ClientResponse::Decided(Ok(_)))) => {
                    self.report.events.insert("rows taken out of the query");
                    self.taken_out.insert(row);
                    return;
                }
                Some(Ok(_) | Err(RequestError::NoDocument)) => {
                    self.claimed.insert(row, false);
                    return;
                }
                Some(Err(_)) | None => self.stage.pause(1),
            }
            attempt = self.send(write);
        }
        panic!("the service cannot write row {row}");
    }

    /// Returns a patch of the service, which creates no row and can be repeated.
    fn patch(&mut self, row: u32, json: &'static str, filter: Option<Json>) -> ClientRequest {
        let place = Stage::place(self.request.scan.keyspace, row);
        if !self.job.spec().kind.has_versions() {
            return ClientRequest::Data(DataRequest::Operate(Operate {
                place,
                operation: merge_patch(json).unwrap(),
                context: None,
                w: None,
                quorum: None,
                level: None,
                is_lifetime_new: false,
            }));
        }

        let change = Change::Patch {
            patch: Value::json(json),
            filter: filter.map(|filter| filter.to_string()),
            condition: Condition::Present,
            rules: None,
        };
        let stamp = Stamp::of(self.stage.client_time());
        let idempotency_key = IdempotencyKey { slot: self.dice.number(), stamp };
        let options = WriteOptions::NONE;
        let write = Box::new(ConditionalWrite { change, fence: None, idempotency_key, options });
        let proposal = Proposal { place, write: Some(write), is_failover: false };
        ClientRequest::Data(DataRequest::Propose(proposal))
    }

    fn send(&mut self, request: &ClientRequest) -> u64 {
        self.stage.send_in_background(self.dice.index(NODES_COUNT), request.clone())
    }

    /// Waits for the response to an attempt; `None` if it is lost.
    fn response(&mut self, attempt: u64) -> Option<Result<ClientResponse, RequestError>> {
        let sim = &mut self.stage.0;
        let end = sim.world.now + Duration::from_secs(6);
        sim.run_until(end, |sim| sim.admin.inbox.contains_key(&attempt));
        let Outcome::Response(response) = sim.admin.inbox.remove(&attempt)? else { return None };
        Some(response)
    }

    fn number_of(&self, key: &[u8]) -> u32 {
        let has_key = |row: &u32| Stage::place(self.request.scan.keyspace, *row).key == key;
        (0..ROWS_COUNT).find(has_key).expect("the table has no other keys")
    }

    /// Compares the rows with what the service and the change were told.
    fn check(&mut self, counts: BulkCounts) {
        let mut changed_count = 0;
        let mut unseen_max = 0;
        for row in 0..ROWS_COUNT {
            let object = self.stage.read_through(0, self.request.scan.keyspace, row).unwrap();
            let view = object.client_view(self.job.spec().conflict(), self.stage.client_time());
            let document = Document::of(&view).map(|it| serde_json::from_str(&it.json).unwrap());
            let shown: Json = document.unwrap_or_default();

            let (is_changed, is_as_claimed) = match self.job {
                Job::Add => (shown["n"] == i64::from(row) + AMOUNT, shown["n"] == row),
                Job::Rename { .. } => {
                    let firmware = &shown["firmware"];
                    let has_one_name = shown["fw"].is_null();
                    (has_one_name && firmware == "old", has_one_name && firmware == "new")
                }
                Job::Delete { .. } => (shown.is_null(), shown["state"] == "kept"),
            };
            let is_right = match self.claimed.get(&row) {
                Some(true) => is_as_claimed,
                Some(false) => is_changed || is_as_claimed,
                None => is_changed || is_as_claimed && self.uncertain.contains(&row),
            };
            if !is_right {
                let claim = self.claimed.get(&row);
                self.report
                    .findings
                    .push(format!("row {row} is {shown}, with the claim {claim:?}"));
            }
            changed_count += u64::from(is_changed && !self.uncertain.contains(&row));
            if self.job == (Job::Delete { is_consistent: false }) && is_changed {
                unseen_max +=
                    u64::from(self.repeated.contains(&row) && self.taken_out.contains(&row));
            }
        }

        // The service overwrites what a rename has written, so not all of its rows show the change.
        let BulkCounts { changed, skipped, refused } = counts;
        let claimed_count = self.claimed.len() as u64;
        let hidden_max = if matches!(self.job, Job::Rename { .. }) { claimed_count } else { 0 };
        if !(changed_count - unseen_max..=changed_count + hidden_max).contains(&changed)
            || skipped > claimed_count
            || refused != self.uncertain.len() as u64
            || changed + skipped + refused > u64::from(ROWS_COUNT)
        {
            self.report.findings.push(format!("{counts:?}, but {changed_count} rows are changed"));
        }
    }
}

const KEYSPACE: &str = "table";
const NODES_COUNT: usize = 3;
const ROWS_COUNT: u32 = 20;
/// Moves a row behind the cursor of a small page, in the order of its number.
const AMOUNT: i64 = 10;
/// Far more requests than a change or a write of the service needs.
const ATTEMPTS_MAX: usize = 100;
