//! The safety rules of a node, each of which a test can switch off.
//!
//! A test that passes proves little if it would also pass without the code that it is meant to
//! check. So each rule that safety depends on has a name here, and the code that keeps it first
//! asks `is_broken`. A test breaks one rule, which makes a *mutant* of the node, and expects the
//! simulator's checkers to find a failure. That shows both that the rule is needed and that the
//! checkers work.
//!
//! When reading other code, take `Rule::X.is_broken()` as `false`. In a release build it is a
//! constant, and the check is removed. With debug assertions the switch is per thread, because one
//! thread runs a whole simulated cluster.
//!
//! Source: docs/design/layouts.md#rebalancing, docs/design/tombstone-gc.md,
//! docs/design/conditional-writes.md#rules, docs/design/streams.md#rules. These pages define the
//! terms of each group of rules.
//!
//! Invariant: only tests break rules.

use std::cell::Cell;

use shoal_storage::rules::StorageRule;

/// A rule that can be broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A request needs a quorum in each active layout, by that layout's own R and W.
    EveryQuorum,
    /// P: a node that takes over a partition has pulled it from N - W + 1 old holders.
    PullsFromEnough,
    /// A partition is pulled only from fenced holders.
    PullsFromFenced,
    /// A partition is not pulled from a node that is itself catching up.
    PullsFromSynced,
    /// F: this many old holders know the successor before a layout is retired.
    Fences,
    /// S: this many new holders have all data before a layout is retired.
    Syncs,
    /// A member counts as synced from the start only under layouts that name its current store.
    NamedStore,
    /// A node that lost a partition pulls it from N - W + 1 others.
    RecoversFromEnough,
    /// A node that is catching up never responds that a key is absent.
    NeverAbsent,
    /// A former owner keeps a partition while any active layout lists it as a holder.
    PastOwner,
    /// Every node that receives a partition has pulled it before the older layout is retired.
    EveryReceiver,
    /// A former owner hands a partition over to every owner before it drops it.
    EveryOwner,
    /// A former owner ends its anti-entropy exchanges of a partition when it drops the partition.
    CopiesNothingBack,
    /// All members of a first layout vote for it.
    AllVote,
    /// A step of the clocks is trusted only when it has lasted.
    StepsAreDoubted,
    /// The last day of an actor follows from the trusted time.
    ActorsEndByTrustedTime,
    /// No value gets a lifetime while the clocks are far from the trusted time.
    LifetimesNeedTrust,
    /// A replica refuses a value that an older one would hide by its date.
    PutsWin,
    /// A key gets its first counter, set or flag only if a read quorum has nothing for it.
    FirstTypeNeedsQuorum,
    /// A change of fields is checked against a quorum read: its types, and which document it is
    /// for.
    FieldsAreChecked,
    /// A field that would get no expiry gets that of its document.
    FieldsEndWithDocument,
    /// A put prolongs the fields that end with its document, also those that it has not seen.
    PutsProlongFields,
    /// Each replica stores such a put together with the prolonged fields of its own row.
    ReplicasProlongFields,
    /// The fields of a patch follow a put that has prolonged their document since the patch's read.
    PatchesFollowPuts,
    /// A number or an array whose writer could read no replica gets none of the edits that the
    /// present values have taken up.
    UnreadValuesEndOldEdits,
    /// A node that has just rejoined the others does not rely on the dates that it holds.
    RejoinersCheckDates,
    /// The reads of a backup include each replica whose feed position it notes.
    BackupReadsArePinned,
    /// A feed position counts only in its own store, and with its refill count.
    PositionsNameTheirStores,
    /// An incremental backup needs the feeds of a read quorum in each active layout.
    FeedsNeedQuorum,
    /// A reset by a context is refused if it may take later additions.
    ResetsAreExact,
    /// The writes of an actor that has ended are refused.
    ActorsEnd,
    /// The pages of a bulk load are refused once their session has ended.
    PagesEnd,
    /// A page of a bulk load is acknowledged only when its rows are committed.
    PagesAreCommitted,
    /// A store closes a day only when it has delivered its hints.
    HintsFirst,
    /// A day is closed only when past owners have handed their partitions over.
    LeftoversFirst,
    /// A store settles a day only when it has run anti-entropy on its partitions with the other
    /// holders in the round.
    SettlesByAntiEntropy,
    /// A round has all members, also those that cannot be reached.
    AllMembersSettle,
    /// A data directory that has missed a horizon shows no row, and is set aside.
    OutdatedIsSetAside,
    /// Damaged files stay in place until enough other holders are complete to catch up from.
    DamageAwaitsHolders,
    /// A write is refused if its context has a floor (a day that stands for all actors that have
    /// ended by it) on a day that is not over for its replica.
    FloorsAreKnown,
    /// A day is settled only by walks whose first cut came after all stores had closed it.
    SettlesByLaterWalks,
    /// A pull is done only by a walk whose first cut came after the pull was wanted.
    PullsByLaterWalks,
    /// A past owner drops a partition only after a walk whose first cut came after its last write.
    HandsOverByLaterWalks,
    /// A walk continues only with the process and the store that made its first cut.
    WalksBelongToStores,
    /// A walk is clean only if the peer has synced what it was sent.
    PushesAreSynced,
    /// A walk begins again when this node loses rows of its partition.
    LossesHereEndWalks,
    /// A walk begins again when the peer loses rows of its partition.
    LossesThereEndWalks,
    /// A walk begins again at a new horizon.
    HorizonsEndWalks,
    /// A replica accepts no ballot of an epoch before the one that it has promised.
    PromisesAreKept,
    /// A replica promises each epoch once.
    EpochsAreUnique,
    /// A replica that is catching up does not vote.
    VotesNeedMemory,
    /// A node remembers across a restart how far the stores of other nodes were synced.
    PositionsAreStored,
    /// A process mints under other actors than the processes before it.
    ActorsAreNew,
    /// The ticket of a suspended session lets only one copy continue it.
    TicketsAreRedeemedOnce,
    /// Only the process that has issued a ticket redeems it.
    TicketsNameTheirProcess,
    /// The sessions of a browser's store are of one family, by which the copies of that store
    /// recognize each other's writes.
    SuccessorsAreRelated,
    /// A write that a copy of its client may have made is checked against a quorum read.
    CopyChecksRead,
    /// Its key remembers such a write after tombstone GC has purged its session.
    CheckedWritesLeaveTraces,
    /// All coordinators let the same replica validate such a write.
    CopiesShareValidator,
    /// Until its data directory is confirmed, a node serves only relaxed requests.
    StrictNeedsConfirmation,
    /// If a majority of a partition's replicas has lost its votes, no layout names the new stores
    /// before an operator agrees.
    LostVotesNeedConsent,
    /// A replica that has promised a later epoch does not vouch for its state in a read.
    CopiesAreNoVotes,
    /// A read shows only a state that a majority vouches for.
    ReadsNeedVotes,
    /// The vote of a store that was replaced since does not count.
    ReplacedStoresDoNotVote,
    /// A write that finds its stored result is not made again.
    StoredResultsAreRead,
    /// A refused write gets a stored result, too.
    RefusalsAreStored,
    /// A write is not made if its stored result may have been dropped.
    DroppedResultsCount,
    /// The age of a lease counts from its latest renewal.
    RenewalsResetAges,
    /// A change that would leave a group without an admin is refused.
    OneAdminStays,
    /// The proposer checks the caller's role in the state that it changes.
    ProposersCheckRoles,
    /// The invitations of a former admin end.
    InvitationsEndWithAdmins,
    /// The removal of a member ends the invitations that demand no address.
    RemovalsEndLinks,
    /// A demoted member does not get a wider role by leaving and returning.
    DemotionsOutlastLeaving,
    /// The right `create` changes no key that exists.
    CreatesNeedAbsentKeys,
    /// A write under `fields=` removes no field that is not listed.
    UnlistedFieldsStay,
    /// A write under `fields=` leaves each required field.
    RequiredFieldsStay,
    /// A patch under `fields=` creates no consistent key without its required fields.
    PatchesCreateRequiredFields,
    /// A write under `fields=` grows no field beyond its `max_bytes`.
    FieldsStayWithinMaxBytes,
    /// A key under `keys={time}` is at most a minute ahead of the node.
    KeysHaveNoFutureTime,
    /// A user that was removed from an open group cannot join it.
    RemovedUsersCannotJoin,
    /// An invitation is accepted at most as often as it has uses.
    InvitationsAreUsedUp,
    /// An invitation admits no user after its end.
    InvitationsExpire,
    /// An invitation with an e-mail address admits only a user with that verified address.
    InvitationsCheckAddresses,
    /// A request that changes no group is proposed only for an admin.
    OutsidersWriteNothing,
    /// A user's row names a group before the group names the user.
    UserRowsComeFirst,
    /// A user's row keeps a group for an hour, even if the group denies the user.
    RecentNotesStay,
    /// A cached group allows nothing after its lifetime.
    CachedGroupsExpire,
    /// The lifetime of a cached group begins with the start of its read.
    GroupsAgeFromStartOfRead,
    /// A cached group expires even if the wall clock is set back.
    GroupsAgeByMonotonicClock,
    /// A cached group expires even if the machine is suspended.
    GroupsAgeByWallClock,
    /// A group denies a request only by a read that began after the request arrived.
    DenialsNeedLaterReads,
    /// A group that cannot be read is not taken for absent.
    FailedReadsDenyNothing,
    /// A request waits behind the earlier ones of its tenant for the same group.
    GatedRequestsKeepOrder,
    /// The response to a read is checked against its group before it leaves.
    ResponsesAreCheckedAgain,
    /// A watch is checked against its group while it waits.
    IdleWatchesAreChecked,
    /// A quarantine ends only when its ranges were pulled from enough other holders.
    QuarantineAwaitsPull,
    /// R replicas of each partition name the keys of a query by index.
    QuorumNamesKeys,
    /// A replica that is catching up names no keys.
    CaughtUpNamesKeys,
    /// A key that an index names is read from a quorum, unless a quorum has sent its digest.
    NamedKeysAreRead,
    /// The row that comes with an entry counts only if a quorum has sent the same digest.
    NamedRowsAreCompared,
    /// The object that one replica has sent for a batch counts only if a quorum has its digest.
    GatheredCopiesAreCompared,
    /// The conditions of a query need only hold together for the merged row.
    OneFieldAtReplicas,
    /// The wild keys of every response are read.
    WildKeysEveryResponse,
    /// A document is returned only at its own position, whichever entry has named it.
    OwnPositionOnly,
    /// A page goes no further than all its replicas have come.
    PageWaitsForAllLists,
    /// A cursor tells apart the rows with equal terms.
    CursorHasKey,
    /// A count or an aggregate goes in the order of keys, whichever index serves it.
    CountsGoByKey,
    /// One lookup reads all indexes of a plan, so that a row cannot slip between them.
    UnionsAreOneList,
    /// An index that lacks the order of the result is listed in the order of keys.
    UnorderedIndexesGoByKey,
    /// A write under an index of merged values ends with a read that repairs its replicas.
    WritesEndWithRepair,
    /// An index lists merged values only after anti-entropy has repaired the earlier writes.
    EarlierWritesAreRepaired,
    /// A listing of keys reads each row on which replicas differ.
    DifferingSummariesAreRead,
    /// One lookup covers only partitions that have the same replicas, and a node refuses it unless
    /// it holds them all.
    EachPartitionHasQuorum,
    /// If a lookup has one list for each node, each partition is in the lists of a read quorum.
    QuorumOfNodesListsEachPartition,
    /// The matches that one replica finds in a range count only if the others have the same digest
    /// of it.
    RangesAreCompared,
    /// A `local` quorum counts only the replicas of one region.
    OwnSetCounts,
    /// A layout that lacks the coordinator's region still needs a quorum.
    LayoutsWithoutOwnRegionCount,
    /// A coordinator outside of an area uses its first region, not the nearest.
    OutsidersUseFirstRegion,
    /// `global` includes the coordinator's replica set.
    GlobalHasOwnSet,
    /// A fallback is in the region of its primary.
    FallbacksStayInRegion,
    /// A read asks other regions for the events of `min_ctx` that its own lacks.
    ContextsCrossRegions,
    /// With several regions, a read responds only when W replicas of its own have the events of
    /// `min_ctx`.
    FetchedWritesAreSynced,
    /// A relayed write under an index of merged values ends with a read that repairs its replica
    /// set.
    RelaysEndWithRepair,
    /// A query that reads several regions uses no index of merged values.
    MergedIndexesServeOneRegion,
    /// A node outside of a confined area refuses requests for its data.
    OutsidersRefuseConfined,
    /// When an area changes, a new region pulls from every old one.
    PullsFromAllRegions,
    /// When an area changes, the regions that stay pull, too.
    StayingRegionsPull,
    /// When an area changes, S holders of every new region are synced.
    AllRegionsSync,
    /// A change of nodes needs no fences in the replica sets of other regions.
    OnlyMovingSetsFence,
    /// A wiped store pulls from P holders of its own region.
    CatchesUpInRegion,
    /// A region that has lost most copies pulls from other regions before it serves reads.
    RefillsFromAfar,
    /// A region that has lost most copies pulls from every other region.
    RefillsFromAllRegions,
    /// A region that has lost most copies also pulls what its own holders have left.
    RefillsWithRemains,
    /// A store settles a day with the holders of all regions.
    SettlesAcrossRegions,
    /// A majority of a node's region is enough to confirm its data directory.
    RegionConfirmsAlone,
    /// Only members of a node's region count for the majority that confirms its data directory.
    OwnRegionConfirms,
    /// A member stays in the region in which it has joined, whatever its setting says later.
    RegionIsFixed,
    /// A node that drains or leaves passes its hints only to nodes of their area.
    HintsStayInArea,
    /// A record commits only the attempt with which it is pending.
    CommitNeedsItsAttempt,
    /// The intent of a pending attempt is dropped only after its record was aborted.
    AbortsAreRecordedFirst,
    /// An intent is applied only if its committed record lists its version.
    RecordsNameIntents,
    /// A resolve concerns only the intent with its version.
    ResolvesNameIntents,
    /// A record is finished only when all its intents are resolved.
    RecordsOutliveIntents,
    /// A transaction is reported as refused only when its record says so.
    RefusalsAreRecorded,
    /// A transaction does not begin if its record may have been dropped.
    DroppedRecordsCount,
    /// A check holds its key like a write.
    ChecksLeaveIntents,
    /// No write changes a key that has an intent.
    WritesWaitForIntents,
    /// No condition is judged on a key that has the intent of another attempt.
    RefusalsWaitForIntents,
    /// No value expires under an intent.
    ExpiryWaitsForIntents,
    /// A read that meets the intent of a write asks its record.
    ReadsAskTheRecord,
    /// A read begins again if the record no longer knows the intent.
    ReadsLookAgain,
    /// A snapshot needs two passes with equal versions.
    SnapshotsReadTwice,
    /// A key without a row has the floor as its version.
    PurgedKeysShowTheFloor,
    /// A commit is reported only when all its values are in their rows.
    SuccessWaitsForResolves,
    /// A store that has closed a day grants no epoch and accepts no ballot below its floor.
    ClosedDaysTakeNoVotes,
    /// Consistent keys are purged only below a floor that every holder has settled.
    EveryHolderSettles,
    /// A key without a row refuses the stamps from before the floor.
    MissingRowsRefuseOldStamps,
    /// All votes of a poll have the same horizon.
    PollsHaveOneHorizon,
    /// Repair refuses the copy of a consistent key from another horizon.
    CopiesHaveOneHorizon,
    /// A proposer forgets its kept states at a new horizon.
    CachesEndWithTheHorizon,
    /// A consistent value is absent only once a majority has accepted its expiry.
    ExpiryIsAWrite,
    /// No read shows a consistent value whose expiry most clocks have passed.
    LapsedValuesAreNotShown,
    /// No write or check depends on a consistent value whose expiry most clocks have passed.
    LapsedValuesDecideNothing,
    /// A scan returns a consistent row unconfirmed only if a majority vouches for it.
    ScansNeedVotes,
    /// A backup reads no key under the intent of a write.
    BackupsWaitForIntents,
    /// A backup ends only when its replicas have stored no intent after their positions.
    BackupsEndWithoutIntents,
    /// A bulk change goes through its rows in the order of their keys.
    BulkChangesGoByKey,
    /// A bulk change checks its conditions again for the write of each row.
    BulkWritesCheckRows,
    /// Each attempt of a page writes a consistent row under the same idempotency key.
    BulkWritesKeepTheirKeys,
    /// If a row has forgotten that key, it gets an addition only if it was not written since it was
    /// listed.
    BulkAdditionsNeedVersions,
    /// A field of a consistent row is renamed only if the row has not changed since it was read.
    BulkRenamesNeedVersions,
    /// Under `delete_wins`, the update of a row is dated just after what it has read.
    BulkUpdatesAreBackdated,
    /// The head of a shard is replaced only if it has the version that its appender has read.
    HeadsAreCompared,
    /// All keys of the head's page are trimmed before the head is replaced.
    TrimsPrecedeTheNextPage,
    /// What was drained for one head is not used with another.
    DrainsFollowTheHead,
    /// A change leaves its outbox only when a head has had it.
    TrimsFollowTheirPage,
    /// A trim removes the entries up to a version, and no later ones.
    TrimsNameVersions,
    /// The head's page is stored under its own key before the head is replaced.
    PagesAreStoredFirst,
    /// A replica that knows a log refuses the proposers that do not.
    ViewsNameLogs,
    /// A stream is enabled only when all replicas have the states from before it.
    EnablingWaitsForRepair,
    /// A rule that the store keeps.
    Storage(StorageRule),
}

impl Rule {
    /// The rules of conditional writes.
    pub const CONDITIONAL: [Self; 10] = [
        Self::PromisesAreKept,
        Self::EpochsAreUnique,
        Self::VotesNeedMemory,
        Self::CopiesAreNoVotes,
        Self::ReadsNeedVotes,
        Self::ReplacedStoresDoNotVote,
        Self::StoredResultsAreRead,
        Self::RefusalsAreStored,
        Self::DroppedResultsCount,
        Self::RenewalsResetAges,
    ];

    /// The rules of transactions.
    pub const TRANSACTIONS: [Self; 17] = [
        Self::CommitNeedsItsAttempt,
        Self::AbortsAreRecordedFirst,
        Self::RecordsNameIntents,
        Self::ResolvesNameIntents,
        Self::RecordsOutliveIntents,
        Self::RefusalsAreRecorded,
        Self::DroppedRecordsCount,
        Self::ChecksLeaveIntents,
        Self::WritesWaitForIntents,
        Self::RefusalsWaitForIntents,
        Self::ExpiryWaitsForIntents,
        Self::ReadsAskTheRecord,
        Self::ReadsLookAgain,
        Self::SnapshotsReadTwice,
        Self::PurgedKeysShowTheFloor,
        Self::SuccessWaitsForResolves,
        Self::Storage(StorageRule::SweepsFindIntents),
    ];

    /// The rules of the purge of consistent keys.
    pub const PURGE: [Self; 8] = [
        Self::ClosedDaysTakeNoVotes,
        Self::EveryHolderSettles,
        Self::Storage(StorageRule::PromisesKeepTheirRow),
        Self::Storage(StorageRule::StampsKeepTheirRow),
        Self::MissingRowsRefuseOldStamps,
        Self::PollsHaveOneHorizon,
        Self::CopiesHaveOneHorizon,
        Self::CachesEndWithTheHorizon,
    ];

    /// The rules of queries.
    pub const QUERIES: [Self; 20] = [
        Self::QuorumNamesKeys,
        Self::CaughtUpNamesKeys,
        Self::NamedKeysAreRead,
        Self::NamedRowsAreCompared,
        Self::GatheredCopiesAreCompared,
        Self::OneFieldAtReplicas,
        Self::WildKeysEveryResponse,
        Self::OwnPositionOnly,
        Self::PageWaitsForAllLists,
        Self::CursorHasKey,
        Self::CountsGoByKey,
        Self::UnionsAreOneList,
        Self::UnorderedIndexesGoByKey,
        Self::EachPartitionHasQuorum,
        Self::QuorumOfNodesListsEachPartition,
        Self::RangesAreCompared,
        Self::WritesEndWithRepair,
        Self::EarlierWritesAreRepaired,
        Self::DifferingSummariesAreRead,
        Self::Storage(StorageRule::IndexesAreBuilt),
    ];

    /// The rules of regions.
    pub const REGIONS: [Self; 23] = [
        Self::OwnSetCounts,
        Self::LayoutsWithoutOwnRegionCount,
        Self::OutsidersUseFirstRegion,
        Self::GlobalHasOwnSet,
        Self::FallbacksStayInRegion,
        Self::ContextsCrossRegions,
        Self::FetchedWritesAreSynced,
        Self::RelaysEndWithRepair,
        Self::MergedIndexesServeOneRegion,
        Self::OutsidersRefuseConfined,
        Self::PullsFromAllRegions,
        Self::StayingRegionsPull,
        Self::AllRegionsSync,
        Self::OnlyMovingSetsFence,
        Self::CatchesUpInRegion,
        Self::RefillsFromAfar,
        Self::RefillsFromAllRegions,
        Self::RefillsWithRemains,
        Self::SettlesAcrossRegions,
        Self::RegionConfirmsAlone,
        Self::OwnRegionConfirms,
        Self::RegionIsFixed,
        Self::HintsStayInArea,
    ];

    /// The rules of stored sessions.
    pub const SESSIONS: [Self; 3] =
        [Self::TicketsAreRedeemedOnce, Self::TicketsNameTheirProcess, Self::SuccessorsAreRelated];
    /// The rules of updates and deletes by condition.
    pub const BULK_CHANGES: [Self; 6] = [
        Self::BulkChangesGoByKey,
        Self::BulkWritesCheckRows,
        Self::BulkWritesKeepTheirKeys,
        Self::BulkAdditionsNeedVersions,
        Self::BulkRenamesNeedVersions,
        Self::BulkUpdatesAreBackdated,
    ];
    /// The rules of change streams.
    pub const STREAMS: [Self; 10] = [
        Self::HeadsAreCompared,
        Self::TrimsPrecedeTheNextPage,
        Self::DrainsFollowTheHead,
        Self::TrimsFollowTheirPage,
        Self::TrimsNameVersions,
        Self::PagesAreStoredFirst,
        Self::ViewsNameLogs,
        Self::EnablingWaitsForRepair,
        Self::Storage(StorageRule::OutboxesKeepTheirRow),
        Self::Storage(StorageRule::SweepsFindOutboxes),
    ];
    /// The rules of bulk loads.
    pub const LOADS: [Self; 2] = [Self::PagesEnd, Self::PagesAreCommitted];
    /// The rules of tombstone GC.
    pub const GC: [Self; 8] = [
        Self::ActorsEnd,
        Self::HintsFirst,
        Self::LeftoversFirst,
        Self::SettlesByAntiEntropy,
        Self::AllMembersSettle,
        Self::OutdatedIsSetAside,
        Self::Storage(StorageRule::RemoversEnd),
        Self::FloorsAreKnown,
    ];
    /// The rules of rebalancing and of formation.
    pub const LAYOUTS: [Self; 13] = [
        Self::EveryQuorum,
        Self::PullsFromEnough,
        Self::PullsFromFenced,
        Self::PullsFromSynced,
        Self::Fences,
        Self::Syncs,
        Self::NamedStore,
        Self::RecoversFromEnough,
        Self::NeverAbsent,
        Self::PastOwner,
        Self::EveryReceiver,
        Self::EveryOwner,
        Self::AllVote,
    ];

    /// Returns whether a test has broken this rule.
    #[inline]
    #[must_use]
    pub fn is_broken(self) -> bool {
        cfg!(debug_assertions) && BROKEN.get() == Some(self)
    }

    /// Breaks this rule and no other for the nodes that this thread runs; `None` restores all.
    ///
    /// # Panics
    /// If a rule is given in a build without debug assertions.
    pub fn break_only(rule: Option<Self>) {
        assert!(
            cfg!(debug_assertions) || rule.is_none(),
            "no rule can be broken in a release build"
        );
        BROKEN.set(rule);

        // The store is below this crate, so it has a switch of its own.
        if let Some(Self::Storage(rule)) = rule {
            StorageRule::break_only(Some(rule));
        } else {
            StorageRule::break_only(None);
        }
    }
}

thread_local! {
    static BROKEN: Cell<Option<Rule>> = const { Cell::new(None) };
}
