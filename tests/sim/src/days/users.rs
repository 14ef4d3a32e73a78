//! The users of a history: their sessions, their old copies, and the writes that they may send
//! again.

use shoal_client::load::LoadAuthor;
use shoal_client::session::{BoundOperation, Intent, Observed, Session, Verdict};
use shoal_protocol::client::{LoadPage, LoadRow, Operate, SessionGrant};
use shoal_protocol::object::Object;

use super::ledger::{Change, Key};
use super::{Cluster, Outcome};

#[derive(Debug)]
pub(crate) struct Users {
    pub(crate) keys: Vec<Key>,
    /// The broken rules.
    pub(crate) findings: Vec<String>,
    sessions: [Option<Session>; 3],
    /// Results of earlier reads, each with the index of its key.
    old_reads: Vec<(usize, Observed)>,
    /// Bound operations, whether they were sent or not.
    outbox: Vec<(usize, BoundOperation, Change)>,
    /// Numbered writes, whether they were sent or not.
    numbered: Vec<KeptNumbered>,
    /// Pages of bulk loads, whether they were sent or not.
    pages: Vec<KeptPage>,
    /// For each key, the merge of some reads, as a browser keeps it.
    copies: Vec<Object>,
}

#[derive(Debug)]
struct KeptNumbered {
    key: usize,
    grant: SessionGrant,
    number: u32,
    operate: Operate,
    change: Change,
    is_acked: bool,
}

#[derive(Debug)]
struct KeptPage {
    grant: SessionGrant,
    page: LoadPage,
    /// The index of each of its keys, and what it does there.
    changes: Vec<(usize, Change)>,
}

impl Users {
    pub(crate) fn new(keys: Vec<Key>) -> Self {
        let copies = vec![Object::default(); keys.len()];
        let (findings, sessions, old_reads, outbox, numbered) = Default::default();
        Self { keys, findings, sessions, old_reads, outbox, numbered, pages: Vec::new(), copies }
    }

    /// Does one random thing.
    pub(crate) fn step(&mut self, cluster: &mut impl Cluster) {
        let key = cluster.dice().index(self.keys.len());
        match cluster.dice().index(10) {
            0 | 1 if cluster.draw_load() => self.load(cluster, key),
            0..=3 => self.add(cluster, key),
            8 | 9 if !self.pages.is_empty() && cluster.draw_load() => {
                let index = cluster.dice().index(self.pages.len());
                self.send_page(cluster, index);
            }
            4 | 5 => {
                let Some(observed) = self.read(cluster, key) else { return };
                let change =
                    self.keys[key].removal(cluster.dice(), self.keys[key].items(&observed.object));
                self.perform(cluster, key, change, Some(&observed));
            }
            6 if !self.old_reads.is_empty() => {
                let (key, observed) =
                    self.old_reads.swap_remove(cluster.dice().index(self.old_reads.len()));
                let change =
                    self.keys[key].removal(cluster.dice(), self.keys[key].items(&observed.object));
                self.perform(cluster, key, change, Some(&observed));
            }
            7 | 8 if !self.numbered.is_empty() && cluster.draw_numbered() => {
                let index = cluster.dice().index(self.numbered.len());
                self.send_numbered(cluster, index);
            }
            7 if !self.outbox.is_empty() => {
                let (key, bound, change) = &self.outbox[cluster.dice().index(self.outbox.len())];
                let outcome = cluster.write_bound(bound);
                self.keys[*key].note(change, outcome);
            }
            _ => {
                let read = self.read(cluster, key).filter(|observed| self.is_exact(key, observed));
                self.old_reads.extend(read.map(|observed| (key, observed)));
            }
        }
    }

    /// Deletes a key. Returns whether that was acknowledged.
    pub(crate) fn delete(&mut self, cluster: &mut impl Cluster, key: usize) -> bool {
        let Some(observed) = self.read(cluster, key) else { return false };
        let change = Key::deletion(self.keys[key].items(&observed.object));
        self.operate(cluster, key, &change, Some(&observed)) == Outcome::Acked
    }

    /// Notes that all hints have reached their holders.
    pub(crate) fn require_all_acks(&mut self) {
        for key in self.keys.iter_mut() {
            key.require_all_acks();
        }
    }

    /// Reads a key, and checks the response. Some responses are merged into the copy, which is
    /// checked, too.
    pub(crate) fn read(&mut self, cluster: &mut impl Cluster, key: usize) -> Option<Observed> {
        let (observed, horizon) = cluster.read(&self.keys[key].place)?;
        self.findings.extend(self.keys[key].check(&observed.object).err());
        if cluster.dice().percent(15) {
            let copy = &mut self.copies[key];
            copy.drop_purged(&observed.object, horizon);
            copy.merge_into(&observed.object);
            self.findings.extend(
                self.keys[key].check(copy).err().map(|fault| format!("in a copy, {fault}")),
            );
        }
        Some(observed)
    }

    pub(crate) fn add(&mut self, cluster: &mut impl Cluster, key: usize) {
        if let Some(change) = self.keys[key].addition(cluster.dice()) {
            self.perform(cluster, key, change, None);
        }
    }

    fn perform(
        &mut self,
        cluster: &mut impl Cluster,
        key: usize,
        change: Change,
        observed: Option<&Observed>,
    ) {
        let may_be_late = observed.is_none_or(|observed| self.is_exact(key, observed));
        if may_be_late && cluster.draw_numbered() {
            self.number(cluster, key, change, observed);
        } else if cluster.dice().percent(50) {
            self.operate(cluster, key, &change, observed);
        } else if may_be_late {
            self.bind(cluster, key, change, observed.unwrap_or(&Observed::default()));
        }
    }

    /// Returns whether a reset by this read is exact however late it arrives: the read shows no
    /// addition that can still be lost, or be missing in a later read
    /// (docs/design/tombstone-gc.md#counters).
    fn is_exact(&self, key: usize, observed: &Observed) -> bool {
        let key = &self.keys[key];
        key.are_acked(key.items(&observed.object) & key.counted())
    }

    fn operate(
        &mut self,
        cluster: &mut impl Cluster,
        key: usize,
        change: &Change,
        seen: Option<&Observed>,
    ) -> Outcome {
        let key = &mut self.keys[key];
        let outcome = cluster.operate(&key.place, change.operation.clone(), seen);
        key.note(change, outcome);
        outcome
    }

    /// Gives a write the next number at its key, or a new session if the last number has no ack. It
    /// is usually sent at once.
    fn number(
        &mut self,
        cluster: &mut impl Cluster,
        key: usize,
        change: Change,
        observed: Option<&Observed>,
    ) {
        let last =
            self.numbered.iter().rfind(|write| write.key == key).filter(|write| write.is_acked);
        let next = last.map(|write| (write.grant, write.number + 1));
        let Some((grant, number)) = next.or_else(|| Some((cluster.session()?, 1))) else { return };

        let place = self.keys[key].place.clone();
        let operation = change.operation.clone();
        let context = observed.and_then(|observed| observed.contexts.first().cloned());
        let (w, quorum) = if change.adds == 0 { (None, None) } else { cluster.draw_quorum() };
        let operate =
            Operate { place, operation, context, w, quorum, level: None, is_lifetime_new: false };
        self.numbered.push(KeptNumbered { key, grant, number, operate, change, is_acked: false });
        if cluster.dice().percent(85) {
            self.send_numbered(cluster, self.numbered.len() - 1);
        }
    }

    fn send_numbered(&mut self, cluster: &mut impl Cluster, index: usize) {
        let write = &mut self.numbered[index];
        let outcome = cluster.write_numbered(write.grant, write.number, write.operate.clone());
        write.is_acked |= outcome == Outcome::Acked;
        self.keys[write.key].note(&write.change, outcome);
    }

    /// Adds an item to a key, and to some others of its keyspace, by a bulk load. Its pages are
    /// usually sent at once.
    fn load(&mut self, cluster: &mut impl Cluster, first: usize) {
        let Some(grant) = cluster.session() else { return };
        let keyspace = self.keys[first].place.keyspace;
        let author = LoadAuthor { grant, wall: cluster.now().wall, spec: self.keys[first].spec };

        let mut rows = Vec::new();
        let mut changes = Vec::new();
        for (index, key) in self.keys.iter_mut().enumerate() {
            if key.place.keyspace != keyspace || (index != first && cluster.dice().percent(80)) {
                continue;
            }
            let Some(change) = key.addition(cluster.dice()) else { continue };
            let object = author.object([change.operation.clone()]).expect("the operation is valid");
            let collection = key.place.collection.clone();
            rows.push(LoadRow { collection, key: key.place.key.clone(), object: object.encode() });
            changes.push((index, change));
        }

        for page in author.pages(keyspace, rows) {
            let is_in_page = |(index, _): &&(usize, Change)| {
                page.rows.iter().any(|row| row.key == self.keys[*index].place.key)
            };
            let changes = changes.iter().filter(is_in_page).cloned().collect();
            self.pages.push(KeptPage { grant, page, changes });
            if cluster.dice().percent(85) {
                self.send_page(cluster, self.pages.len() - 1);
            }
        }
    }

    fn send_page(&mut self, cluster: &mut impl Cluster, index: usize) {
        let KeptPage { grant, page, changes } = &self.pages[index];
        let outcome = cluster.load(*grant, page);
        for (key, change) in changes {
            self.keys[*key].note(change, outcome);
        }
    }

    /// Binds an operation in a session. It is usually sent at once.
    fn bind(
        &mut self,
        cluster: &mut impl Cluster,
        index: usize,
        change: Change,
        observed: &Observed,
    ) {
        let slot = &mut self.sessions[cluster.dice().index(3)];
        if slot.is_none() || cluster.dice().percent(30) {
            *slot = cluster.session().map(Session::new);
        }
        let Some(session) = slot else { return };
        let key = &mut self.keys[index];
        let place = &key.place;
        let spec = &key.spec;
        let operation = &change.operation;
        let (w, quorum) = if change.adds == 0 { (None, None) } else { cluster.draw_quorum() };
        let intent = Intent { place, spec, operation, observed, w, quorum, level: None };
        let Ok(bound) = session.bind(cluster.now(), &intent) else { return *slot = None };

        let outcome =
            if cluster.dice().percent(85) { cluster.write_bound(&bound) } else { Outcome::Unknown };
        session.verdict(bound.dot, Verdict::Unknown);
        if outcome == Outcome::Expired {
            *slot = None;
        }
        key.note(&change, outcome);
        self.outbox.push((index, bound, change));
    }
}
