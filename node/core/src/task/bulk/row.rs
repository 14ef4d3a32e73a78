//! The requests by which a bulk change writes one row.
//!
//! ```text
//!  Proposing ---> done        a consistent key takes the same write in each attempt
//!      | the key has forgotten whether it has seen this write
//!      v
//!  Reading <---> Writing ---> done        a rename, or a keyspace that merges, begins here
//!            the row has changed since the read
//! ```
//!
//! Source: docs/design/queries.md#bulk-changes.
//! Invariants: an addition is written under the cursor's idempotency key, or on the condition that
//! the row has the version with which it was listed, so it counts once. All else can be repeated.

use shoal_protocol::address::Place;
use shoal_protocol::bulk::{BulkEdit, BulkRequest, ListedRow, RowRefusal, RowUpdate};
use shoal_protocol::client::{
    ClientResponse, DataRequest, Get, Got, KeyspaceInfo, KeyspaceSpec, OfflineTerms, Operate,
    OperateOnCopy,
};
use shoal_protocol::conditional::{
    Change, Condition, ConditionalWrite, IdempotencyKey, Proposal, Unmet, WriteOptions,
};
use shoal_protocol::document::Document;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, KeyspaceId};
use shoal_protocol::object::{Conflict, Object, OfflineWrite, Operation, Patch, Path, Versioned};
use shoal_protocol::query::Query;
use shoal_protocol::region::Level;
use shoal_protocol::time::{Hlc, WallTime};

use crate::rules::Rule;
use crate::task::RequestResult;

/// What happens to each row of a page.
#[derive(Debug)]
pub(super) struct RowChange {
    keyspace: KeyspaceId,
    spec: KeyspaceSpec,
    level: Option<Level>,
    /// The conditions on fields. Those on the key cannot stop holding.
    query: Query,
    /// The same conditions, for a consistent key.
    options: WriteOptions,
    /// `None` for a delete.
    update: Option<RowUpdate>,
    /// The change of a consistent key, if it is the same for all rows.
    common: Option<Change>,
    idempotency_key: IdempotencyKey,
}

/// The request that a row waits for. Two stages have the number of its earlier reads.
#[derive(Clone, Copy, Debug)]
pub(super) enum RowStage {
    Proposing,
    Reading(u32),
    Writing(u32),
}

/// What follows for a row.
pub(super) enum RowStep {
    Request(RowStage, Box<DataRequest>),
    Changed,
    Skipped,
    Refused(RowRefusal),
    /// The row must be tried again, for a reason that is not its own.
    Postponed(RequestError),
}

impl RowChange {
    /// Checks that the keyspace takes the change.
    pub(super) fn new(
        info: &KeyspaceInfo,
        request: &BulkRequest,
        idempotency_key: IdempotencyKey,
    ) -> Result<Self, RequestError> {
        let update = match &request.edit {
            BulkEdit::Delete => None,
            BulkEdit::Update { patch, renames } => Some(RowUpdate::new(patch, renames)?),
        };
        let is_consistent = info.spec.kind.has_versions();
        if let Some(update) = update.as_ref().filter(|_| !is_consistent) {
            check_merging(info, update)?;
        }

        let condition = Condition::Present;
        let common = match &update {
            _ if !is_consistent => None,
            None => Some(Change::Delete { condition }),
            Some(update) if update.has_renames() => None,
            Some(update) => update.patch_of_value("{}")?.map(|patch| Change::Patch {
                patch,
                filter: None,
                condition,
                rules: None,
            }),
        };

        let mut query = request.query.clone();
        query.take_key_tests();
        if Rule::BulkWritesCheckRows.is_broken() {
            query = Query::default();
        }
        let filter = query.has_conditions().then(|| query.where_json());
        let options = WriteOptions { filter, ..WriteOptions::NONE };
        if let Some(change) = &common {
            options.check(change)?;
            change.check()?;
        }

        Ok(Self {
            keyspace: info.id,
            spec: info.spec,
            level: request.scan.level,
            query,
            options,
            update,
            common,
            idempotency_key,
        })
    }

    /// Returns whether rows must be listed with their versions.
    pub(super) fn needs_versions(&self) -> bool {
        self.update.as_ref().is_some_and(RowUpdate::has_additions)
    }

    /// Returns whether rows must be listed with their dates. A repeated patch then loses to the
    /// same writes as its first attempt.
    pub(super) fn needs_dates(&self) -> bool {
        !self.spec.kind.has_versions() && self.update.as_ref().is_some_and(|it| !it.has_renames())
    }

    pub(super) fn begin(&self, row: &ListedRow) -> RowStep {
        let Some(change) = self.common.clone() else { return self.read(row, 0) };
        let proposal = self.proposal(row, change, self.options.clone());
        RowStep::Request(RowStage::Proposing, Box::new(DataRequest::Propose(proposal)))
    }

    /// Takes the result of a row's request.
    pub(super) fn next(
        &self,
        row: &ListedRow,
        stage: RowStage,
        result: RequestResult,
        wall: WallTime,
    ) -> RowStep {
        match (stage, result) {
            (_, Ok(ClientResponse::Decided(Ok(_)) | ClientResponse::Written(_))) => {
                RowStep::Changed
            }
            (RowStage::Reading(reads_count), Ok(ClientResponse::Got(got))) => {
                let stage = RowStage::Writing(reads_count + 1);
                let step = if self.spec.kind.has_versions() {
                    self.write_value(row, &got, stage)
                } else {
                    self.write_object(row, got, stage, wall)
                };
                step.unwrap_or_else(step_after)
            }

            // Another write has come between the read and the write.
            (
                RowStage::Writing(reads_count),
                Ok(ClientResponse::Decided(Err(Unmet::Changed { .. } | Unmet::Absent)))
                | Err(RequestError::CounterChanged | RequestError::ForgedContext),
            ) if reads_count < READS_COUNT_MAX => self.read(row, reads_count),

            (
                _,
                Ok(ClientResponse::Decided(Err(Unmet::Unmatched { .. } | Unmet::Absent)))
                | Err(RequestError::NoDocument),
            ) => RowStep::Skipped,
            // A value that is not JSON matches no condition.
            (_, Ok(ClientResponse::Decided(Err(Unmet::NotJson))))
                if self.query.has_conditions() =>
            {
                RowStep::Skipped
            }
            (_, Ok(ClientResponse::Decided(Err(unmet)))) => {
                RowStep::Refused(RowRefusal::Unmet(unmet))
            }

            (RowStage::Proposing, Err(RequestError::IdempotencyKeyRefused { idempotency_key })) => {
                // A stamp that is too far ahead is accepted later. An addition under another
                // idempotency key could then count twice.
                let is_ahead = idempotency_key.stamp < self.idempotency_key.stamp;
                if is_ahead && self.needs_versions() {
                    RowStep::Refused(RowRefusal::Uncertain)
                } else {
                    self.read(row, 0)
                }
            }
            (_, Err(error)) => step_after(error),
            (_, Ok(_)) => RowStep::Postponed(UNREADABLE),
        }
    }

    fn read(&self, row: &ListedRow, reads_count: u32) -> RowStep {
        let get = Get { place: self.place(row), r: None, min_ctx: None, level: self.level };
        RowStep::Request(RowStage::Reading(reads_count), Box::new(DataRequest::Get(get)))
    }

    /// Writes a consistent key on the condition that it stays as it was read.
    fn write_value(
        &self,
        row: &ListedRow,
        got: &Got,
        stage: RowStage,
    ) -> Result<RowStep, RequestError> {
        let object = Object::decode_shared(&got.object).map_err(|_| UNREADABLE)?;
        let state = Versioned::of(&object).unwrap_or_default();
        let may_have_addition = self.needs_versions() && state.version() != row.version;
        if may_have_addition && !Rule::BulkAdditionsNeedVersions.is_broken() {
            return Ok(RowStep::Refused(RowRefusal::Uncertain));
        }
        let Some((value, version)) = state.value.as_ref().zip(state.version()) else {
            return Ok(self.without_write(None));
        };
        let json = value.json_text().unwrap_or_default();
        if state.unmet_check(Condition::Present, None, &self.options).is_some() {
            return Ok(self.without_write(Some(json)));
        }

        let condition = if Rule::BulkRenamesNeedVersions.is_broken() {
            Condition::Present
        } else {
            Condition::Version(version)
        };
        let change = match &self.update {
            None => Change::Delete { condition },
            Some(update) => match update.patch_of_value(json)? {
                Some(patch) => Change::Patch { patch, filter: None, condition, rules: None },
                None => return Ok(RowStep::Changed),
            },
        };
        let proposal = self.proposal(row, change, WriteOptions::NONE);
        Ok(RowStep::Request(stage, Box::new(DataRequest::ProposeOnce(proposal))))
    }

    /// Writes a key of a keyspace that merges, so that it replaces only what was read.
    fn write_object(
        &self,
        row: &ListedRow,
        got: Got,
        stage: RowStage,
        wall: WallTime,
    ) -> Result<RowStep, RequestError> {
        let found = Object::decode_shared(&got.object).map_err(|_| UNREADABLE)?;
        let conflict = self.spec.conflict();
        if self.query.position(&found, conflict, wall).is_none() {
            let document = Document::of(&found.view(conflict, wall));
            return Ok(self.without_write(document.as_ref().map(|it| it.json.as_str())));
        }

        let place = self.place(row);
        let Some(update) = &self.update else {
            let delete = Operate {
                place,
                operation: Operation::Delete,
                context: Some(got.context),
                w: None,
                quorum: None,
                level: self.level,
                is_lifetime_new: false,
            };
            return Ok(RowStep::Request(stage, Box::new(DataRequest::Operate(delete))));
        };

        let Some(patch) = update.patch_of_view(&found.view(conflict, wall))? else {
            return Ok(RowStep::Changed);
        };
        let changes = replaced_fields(&patch);
        let operation = Operation::Patch(patch);
        found.check_write(&operation, conflict, None, wall)?;
        let has_lasting_value = || operation.values().iter().any(|it| it.expires_at.is_none());
        if update.has_renames() && self.spec.ttl_s().is_some() && has_lasting_value() {
            let reason = "rename: the field has no expiry, and would get the keyspace's `ttl`";
            return Err(RequestError::BadRequest { reason: reason.into() });
        }

        // The update is made like the offline write of a device that has read the row. A rename
        // has read the value that it moves just now.
        let date = date_after(row.date.unwrap_or_else(|| found.hlc_max()), wall);
        let session = UNUSED_ACTOR;
        let write = OfflineWrite {
            operation: &operation,
            date,
            changes: &changes,
            spares_values: false,
            session,
        };
        let removal = write.overtaken(&found, got.horizon, wall)?.encode();
        let operate = OperateOnCopy {
            place,
            operation,
            seen: None,
            contexts: vec![got.context],
            offline: Some(Box::new(OfflineTerms { date, removal })),
            level: self.level,
            addition: None,
        };
        Ok(RowStep::Request(stage, Box::new(DataRequest::OperateOnCopy(operate))))
    }

    /// Counts a row that does not match any more, and has this JSON unless it is absent. An earlier
    /// attempt of the same page may be the reason.
    fn without_write(&self, json: Option<&str>) -> RowStep {
        let has_change = match &self.update {
            None => json.is_none(),
            Some(update) => json.is_some_and(|json| update.is_made_in(json)),
        };
        if has_change { RowStep::Changed } else { RowStep::Skipped }
    }

    /// Returns a write under the cursor's idempotency key. In a `ProposeOnce` the node replaces
    /// that key if another write has used it.
    fn proposal(&self, row: &ListedRow, change: Change, options: WriteOptions) -> Proposal {
        let idempotency_key = self.idempotency_key;
        let write = ConditionalWrite { change, fence: None, idempotency_key, options };
        Proposal { place: self.place(row), write: Some(Box::new(write)), is_failover: false }
    }

    fn place(&self, row: &ListedRow) -> Place {
        Place { keyspace: self.keyspace, collection: row.collection.clone(), key: row.key.clone() }
    }
}

/// Checks that a keyspace that merges takes an update.
fn check_merging(info: &KeyspaceInfo, update: &RowUpdate) -> Result<(), RequestError> {
    let reason = if info.spec.conflict() != Conflict::DeleteWins || info.spec.ttl_max_s().is_some()
    {
        format!(
            "keyspace `{}` takes no update by condition, which could bring parts of deleted rows \
             back; use a consistent keyspace, or one with `delete_wins`",
            info.name
        )
    } else if update.has_additions() {
        "an update by condition adds to numbers only in a consistent keyspace; elsewhere a repeated \
         page would add twice"
            .to_owned()
    } else {
        return Ok(());
    };
    Err(RequestError::BadRequest { reason })
}

/// Returns the fields in which a patch replaces what it has read.
fn replaced_fields(patch: &Patch) -> Vec<Path> {
    let replacing = patch.parts().filter(|(_, part)| !matches!(part, Operation::SetAdd { .. }));
    replacing.map(|(path, _)| path.clone()).collect()
}

/// Returns the first date after the `latest` content of a row. Any later write has a later one.
fn date_after(latest: Hlc, wall: WallTime) -> Hlc {
    if latest.is_implausible(wall) || Rule::BulkUpdatesAreBackdated.is_broken() {
        latest.next_write(wall)
    } else {
        latest.next(WallTime(0))
    }
}

/// Returns what an error means for its row. One that concerns all rows must not pass over any.
fn step_after(error: RequestError) -> RowStep {
    let concerns_all = error.is_retryable()
        || matches!(
            error,
            RequestError::QuotaExceeded { .. }
                | RequestError::DiskFull
                | RequestError::KeyspaceGone { .. }
                | RequestError::WrongRegion { .. }
                | RequestError::IdempotencyKeyRefused { .. }
        );
    if concerns_all {
        RowStep::Postponed(error)
    } else {
        RowStep::Refused(RowRefusal::Request(error))
    }
}

/// The error for a result that has no usable content.
pub(super) const UNREADABLE: RequestError =
    RequestError::Unavailable { replied: 0, needed: 1, region: None };
/// Reads of one row before it counts as refused. Guess: enough unless the row is written without a
/// pause. Each takes two round trips.
const READS_COUNT_MAX: u32 = 16;
/// Stands for the replica that will bind an update. No context counts its dots as seen.
const UNUSED_ACTOR: Actor = Actor::session(0x7fff, 0);
