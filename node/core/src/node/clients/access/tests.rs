//! Sends every kind of request with limited rights.

use bytes::Bytes;
use shoal_protocol::access::{Grant, Proof};
use shoal_protocol::address::Place;
use shoal_protocol::backup::{BackupRequest, BackupSchedule, PauseCommand};
use shoal_protocol::bulk::{BulkEdit, BulkRequest};
use shoal_protocol::client::{
    BatchItem, DataRequest, Find, Get, KeyspaceChange, Operate, OperateOnCopy, Scan, ScanScope,
    Write,
};
use shoal_protocol::cluster::LayoutChange;
use shoal_protocol::conditional::{
    Change, ConditionalWrite, IdempotencyKey, Proposal, Stamp, Version,
};
use shoal_protocol::id::{KeyspaceId, NodeId};
use shoal_protocol::object::Operation;
use shoal_protocol::stream::{ReadStream, StreamSpec, StreamStart};
use shoal_protocol::transaction::{
    ActionKind, KeyAction, Transaction, TurnCommand, TurnId, TurnRequest,
};
use shoal_protocol::watch::Watch;
use shoal_storage::{RowStats, SizedCollection, StoreDone, Swept};

use super::*;
use crate::node::rig::{CLASS, Rig, spec};

/// Returns the request after `last` in a list of all kinds of requests, or `None` at its end. The
/// `match` makes sure that no kind is missing. All requests are about the keyspace `app`, and those
/// for data about `place`.
pub(crate) fn after(last: Option<&ClientRequest>, place: &Place) -> Option<ClientRequest> {
    let get = Get { place: place.clone(), r: None, min_ctx: None, level: None };
    Some(match last {
        None => ClientRequest::Data(DataRequest::Get(get)),
        Some(ClientRequest::Data(last)) => after_data(last, place.clone())
            .map_or(ClientRequest::Batch(vec![BatchItem::Get(get)]), ClientRequest::Data),
        Some(ClientRequest::Batch(_)) => ClientRequest::Transaction(Box::new(Transaction {
            actions: vec![KeyAction {
                place: place.clone(),
                kind: ActionKind::Get,
                fence: None,
                options: Default::default(),
            }],
            idempotency_key: IdempotencyKey { slot: 1, stamp: Stamp(1) },
            is_sent_once: true,
            turn: None,
        })),
        Some(ClientRequest::Transaction(_)) => ClientRequest::Turn(Box::new(TurnRequest {
            id: TurnId(1),
            places: vec![place.clone()],
            command: TurnCommand::Take,
        })),
        Some(ClientRequest::Turn(_)) => ClientRequest::Keyspace(KeyspaceRequest::Show {
            name: KeyspaceName::new("app").unwrap(),
        }),
        Some(ClientRequest::Keyspace(last)) => {
            let explain = ClusterRequest::Explain { place: place.clone() };
            after_keyspace(last).map_or(ClientRequest::Cluster(explain), ClientRequest::Keyspace)
        }
        Some(ClientRequest::Cluster(last)) => after_cluster(last)
            .map_or(ClientRequest::Access(AccessRequest::List), ClientRequest::Cluster),
        Some(ClientRequest::Access(last)) => return after_access(last).map(ClientRequest::Access),
    })
}

fn release(place: Place) -> Proposal {
    let write = ConditionalWrite {
        change: Change::Release { fence: Version(1) },
        fence: None,
        idempotency_key: IdempotencyKey { slot: 1, stamp: Stamp(1) },
        options: Default::default(),
    };
    Proposal { place, write: Some(Box::new(write)), is_failover: false }
}

fn after_data(last: &DataRequest, place: Place) -> Option<DataRequest> {
    let context = None;
    let w = None;
    let quorum = None;
    let find = |scope| {
        DataRequest::Find(Box::new(Find {
            scan: scan(place.keyspace, scope),
            query: Default::default(),
            count: true,
        }))
    };
    Some(match last {
        DataRequest::Get(_) => {
            let delta = Bytes::new();
            let contexts = Vec::new();
            DataRequest::Write(Write {
                place,
                delta,
                contexts,
                w,
                quorum,
                can_fall_back: false,
                is_restore: false,
                must_win: false,
                has_read: false,
                level: None,
                document_end: None,
                copy_check: None,
            })
        }
        DataRequest::Write(_) => {
            let operation = Operation::CounterAdd { by: 1 };
            DataRequest::Operate(Operate {
                place,
                operation,
                context,
                w,
                quorum,
                level: None,
                is_lifetime_new: false,
            })
        }
        DataRequest::Operate(_) => DataRequest::Scan(scan(place.keyspace, ScanScope::Partition(1))),
        DataRequest::Scan(Scan { scope: ScanScope::Partition(_), .. }) => {
            DataRequest::Scan(scan(place.keyspace, ScanScope::Collection(place.collection)))
        }
        DataRequest::Scan(_) => DataRequest::Watch(Watch::new(place, None)),
        DataRequest::Watch(_) => DataRequest::OperateOnCopy(OperateOnCopy {
            place,
            operation: Operation::CounterAdd { by: 1 },
            seen: None,
            contexts: Vec::new(),
            offline: None,
            level: None,
            addition: None,
        }),
        DataRequest::OperateOnCopy(_) => {
            DataRequest::Propose(Proposal { place, write: None, is_failover: false })
        }
        DataRequest::Propose(Proposal { write: None, .. }) => DataRequest::Propose(release(place)),
        DataRequest::Propose(_) => {
            DataRequest::Backup(Box::new(BackupRequest::Get { place, r: None, pinned: Vec::new() }))
        }
        DataRequest::Backup(_) => find(ScanScope::Collection(place.collection)),
        DataRequest::Find(last) if last.scan.scope != ScanScope::Keyspace => {
            find(ScanScope::Keyspace)
        }
        DataRequest::Find(_) => {
            let footprint =
                shoal_protocol::object::Footprint::of(&Operation::MapRemove { field: "f".into() })?;
            DataRequest::GetPart(
                Box::new(Get { place, r: None, min_ctx: None, level: None }),
                footprint,
            )
        }
        DataRequest::GetPart(..) => {
            let operation = Operation::CounterAdd { by: 1 };
            let operate = Operate {
                place,
                operation,
                context,
                w,
                quorum,
                level: None,
                is_lifetime_new: false,
            };
            DataRequest::Numbered { operate: Box::new(operate), number: 1, is_exact: false }
        }
        DataRequest::Numbered { .. } => {
            DataRequest::ProposeOnce(Proposal { place, write: None, is_failover: false })
        }
        DataRequest::ProposeOnce(_) => delete_by_condition(place),
        DataRequest::Bulk(_) => read_of_stream(place.keyspace),
        // A load is refused to all these callers, and has a test of its own.
        DataRequest::ReadStream(_)
        | DataRequest::FindByKey(_)
        | DataRequest::ProposeRestored(_)
        | DataRequest::Step(_)
        | DataRequest::Load(_) => return None,
    })
}

fn delete_by_condition(place: Place) -> DataRequest {
    DataRequest::Bulk(Box::new(BulkRequest {
        keyspace_name: KeyspaceName::new("app").unwrap(),
        scan: scan(place.keyspace, ScanScope::Collection(place.collection)),
        query: Default::default(),
        edit: BulkEdit::Delete,
        is_dry_run: false,
    }))
}

fn read_of_stream(keyspace: KeyspaceId) -> DataRequest {
    let read = ReadStream { keyspace, shard: 0, start: StreamStart::Oldest, limit: 1, wait_ms: 0 };
    DataRequest::ReadStream(Box::new(read))
}

fn after_keyspace(last: &KeyspaceRequest) -> Option<KeyspaceRequest> {
    let name = KeyspaceName::new("app").unwrap();
    Some(match last {
        KeyspaceRequest::Show { .. } => {
            KeyspaceRequest::Set { name, change: KeyspaceChange::default() }
        }
        KeyspaceRequest::Set { .. } => KeyspaceRequest::Drop { name, id: None },
        KeyspaceRequest::Drop { .. } => KeyspaceRequest::Create { name, spec: spec(), area: None },
        KeyspaceRequest::Create { .. } => {
            KeyspaceRequest::Indexes { name, request: IndexRequest::Drop { name: "a".into() } }
        }
        KeyspaceRequest::Indexes { .. } => KeyspaceRequest::DropNow { name, id: None },
        KeyspaceRequest::DropNow { .. } => {
            KeyspaceRequest::Undrop { name, id: None, new_name: None }
        }
        KeyspaceRequest::Undrop { .. } => {
            KeyspaceRequest::Stream { name, request: StreamRequest::Show }
        }
        KeyspaceRequest::Stream { request: StreamRequest::Show, .. } => {
            KeyspaceRequest::Stream { name, request: StreamRequest::Create(StreamSpec::default()) }
        }
        KeyspaceRequest::Stream { request: StreamRequest::Create(_), .. } => {
            KeyspaceRequest::Stream { name, request: StreamRequest::Drop }
        }
        KeyspaceRequest::Stream { request: StreamRequest::Drop, .. } => KeyspaceRequest::List,
        // Callers may send these if they may send `List`, or write any key.
        KeyspaceRequest::List
        | KeyspaceRequest::ListDropped
        | KeyspaceRequest::ListIndexes
        | KeyspaceRequest::ListStreams
        | KeyspaceRequest::Announce { .. } => {
            return None;
        }
    })
}

fn after_cluster(last: &ClusterRequest) -> Option<ClusterRequest> {
    Some(match last {
        ClusterRequest::Explain { .. } => ClusterRequest::MemberViews,
        ClusterRequest::MemberViews => ClusterRequest::ChangeLayout(LayoutChange::Commit),
        ClusterRequest::ChangeLayout(_) => ClusterRequest::Layouts,
        ClusterRequest::Layouts => ClusterRequest::WeighLayouts,
        ClusterRequest::WeighLayouts => ClusterRequest::Regions(None),
        ClusterRequest::Regions(_) => ClusterRequest::Repair,
        ClusterRequest::Repair => ClusterRequest::Costs,
        ClusterRequest::Costs => ClusterRequest::LogFilters(None),
        ClusterRequest::LogFilters(_) => ClusterRequest::Drain { node: NodeId(1) },
        ClusterRequest::Drain { .. } => ClusterRequest::SetRepairRate(Default::default()),
        ClusterRequest::SetRepairRate(_) => ClusterRequest::RecordBackup(WallTime(1)),
        ClusterRequest::RecordBackup(_) => ClusterRequest::ScheduleBackup(BackupSchedule::Saved {
            keyspaces: vec![KeyspaceName::new("app").unwrap()],
            every_s: 60,
        }),
        ClusterRequest::ScheduleBackup(_) => ClusterRequest::PauseTransactions {
            keyspaces: vec![KeyspaceName::new("app").unwrap()],
            command: PauseCommand::Resume,
        },
        ClusterRequest::PauseTransactions { .. } => ClusterRequest::Quotas(QuotaRequest::List),
        ClusterRequest::Quotas(QuotaRequest::List) => {
            ClusterRequest::Quotas(QuotaRequest::Set { scope: "app".parse().unwrap(), bytes: None })
        }
        ClusterRequest::Quotas(QuotaRequest::Set { .. }) => ClusterRequest::Routes { class: CLASS },
        ClusterRequest::Routes { .. } => ClusterRequest::Status,
        ClusterRequest::Status => ClusterRequest::Time,
        ClusterRequest::Time => return None,
    })
}

fn after_access(last: &AccessRequest) -> Option<AccessRequest> {
    Some(match last {
        AccessRequest::List => AccessRequest::Revoke { id: CredentialId(1) },
        AccessRequest::Revoke { .. } => {
            let proof = Proof::Token([1; 32]);
            let grants = vec![Grant::everywhere(Right::Admin)];
            AccessRequest::Add(Credential { name: "x".into(), proof, grants, expires_at: None })
        }
        AccessRequest::Add(_) => AccessRequest::Policy,
        AccessRequest::Policy => AccessRequest::SetPolicy("{}".into()),
        AccessRequest::SetPolicy(_) => AccessRequest::Caller,
        AccessRequest::Caller => AccessRequest::Limits,
        AccessRequest::Limits => {
            AccessRequest::SetLimits { name: "x".into(), change: Default::default() }
        }
        AccessRequest::SetLimits { .. } => {
            AccessRequest::Group(Box::new(shoal_protocol::group::GroupRequest::Mine))
        }
        AccessRequest::Group(_) => return None,
    })
}

fn scan(keyspace: KeyspaceId, scope: ScanScope) -> Scan {
    Scan {
        keyspace,
        scope,
        prefix: Bytes::new(),
        cursor: None,
        reverse: false,
        limit: 1,
        values: true,
        r: None,
        from: None,
        to: None,
        level: None,
    }
}

/// Sends every request with one grant, and returns the kinds of requests that were not refused as
/// `forbidden`.
fn allowed(rig: &mut Rig, grant: &str, place: &Place) -> Vec<String> {
    let principal = Principal {
        name: "x".into(),
        rights: Rights::of(&[grant.parse().unwrap()]),
        ..Principal::operator()
    };
    let mut last = None;
    let mut allowed = Vec::new();
    while let Some(request) = after(last.as_ref(), place) {
        let response = rig.request_as(principal.clone(), request.clone());
        let refused = match &response {
            Ok(ClientResponse::Batch(items)) => items[0].as_ref().err(),
            response => response.as_ref().err(),
        };
        if refused.map(RequestError::code) != Some("forbidden") {
            assert!(refused.is_none(), "{request:?}: {refused:?}");
            let name = format!("{request:?}");
            allowed.push(name.split(['(', ')', ' ']).take(2).collect::<Vec<_>>().join(" "));
        }
        last = Some(request);
    }
    allowed
}

#[test]
fn an_admin_of_another_keyspace_is_refused_every_request_about_this_one() {
    let mut rig = Rig::start();
    let place = Place { keyspace: rig.keyspace(), collection: Bytes::new(), key: "k".into() };
    // Every client needs these to find its way.
    assert_eq!(
        allowed(&mut rig, "admin:other", &place),
        ["Keyspace List", "Cluster Routes", "Cluster Status", "Cluster Time", "Access Caller"]
    );
    let principal = Principal {
        rights: Rights::of(&["admin:other".parse().unwrap()]),
        ..Principal::operator()
    };
    assert_eq!(
        rig.request_as(principal, ClientRequest::Keyspace(KeyspaceRequest::List)),
        Ok(ClientResponse::Keyspaces(Vec::new()))
    );
}

#[test]
fn the_grant_for_metrics_reaches_no_keyspace() {
    let mut rig = Rig::start();
    let place = Place { keyspace: rig.keyspace(), collection: Bytes::new(), key: "k".into() };
    assert_eq!(
        allowed(&mut rig, "monitor:*", &place),
        ["Keyspace List", "Cluster Routes", "Cluster Status", "Cluster Time", "Access Caller"]
    );
    assert_eq!(rig.node.keyspaces_for(&Rights::of(&["monitor:*".parse().unwrap()])), []);
}

#[test]
fn an_admin_of_one_collection_is_refused_every_request_about_another() {
    // Clients need the keyspace's id, which they find by its name.
    let open = [
        "Keyspace Show",
        "Keyspace List",
        "Cluster Routes",
        "Cluster Status",
        "Cluster Time",
        "Access Caller",
    ];
    for grant in [
        "admin:app/user:ada",
        "admin:app/user:bo",
        "admin:app/user:bob:lists",
        "admin:app/user:bobby",
    ] {
        let mut rig = Rig::start();
        let place =
            Place { keyspace: rig.keyspace(), collection: "user:bob".into(), key: "k".into() };
        assert_eq!(allowed(&mut rig, grant, &place), open, "{grant}");
    }
}

#[test]
fn only_a_reader_of_all_keyspaces_learns_the_name_of_a_large_collection() {
    let mut rig = Rig::start();
    let keyspace = rig.keyspace();
    let sized = |name: &'static str, bytes| SizedCollection {
        keyspace,
        collection: name.into(),
        rows_count: 1,
        bytes,
    };
    let row_stats = RowStats {
        largest: vec![sized("bob", 31 << 30), sized("ada\n`", 33 << 30)],
        ..RowStats::default()
    };
    rig.stored(StoreDone::Swept(Box::new(Swept { row_stats, ..Swept::default() })));

    let mut status_for = |grant: &str| {
        let principal =
            Principal { rights: Rights::of(&[grant.parse().unwrap()]), ..Principal::operator() };
        let response = rig.request_as(principal, ClientRequest::Cluster(ClusterRequest::Status));
        let Ok(ClientResponse::Status(status)) = response else { panic!("{response:?}") };
        assert_eq!(status.warnings.len(), 1);
        status
    };
    let reader = status_for("read:*");
    let other = status_for("admin:other");
    assert!(
        reader.warnings[0].starts_with(r"collection `app/ada\n\u{60}` is larger than 32 GiB"),
        "{reader:?}"
    );
    assert!(!format!("{other:?}").contains("app/"));
}

#[test]
fn keyspaces_are_listed_by_name() {
    let mut rig = Rig::start();
    let names = ["e", "c", "a", "d", "b"];
    for name in names {
        rig.keyspace_named(KeyspaceName::new(name).unwrap());
    }
    let Ok(ClientResponse::Keyspaces(listed)) =
        rig.request(ClientRequest::Keyspace(KeyspaceRequest::List))
    else {
        panic!()
    };
    assert_eq!(listed.iter().map(|info| info.name.as_str()).collect::<String>(), "abcde");
}

#[test]
fn only_an_admin_of_everything_creates_keyspaces() {
    let create = KeyspaceRequest::Create {
        name: KeyspaceName::new("app").unwrap(),
        spec: spec(),
        area: None,
    };
    let is_allowed = |grant: &str| {
        let principal =
            Principal { rights: Rights::of(&[grant.parse().unwrap()]), ..Principal::operator() };
        principal.check_rights(&ClientRequest::Keyspace(create.clone())).is_ok()
    };
    assert_eq!(["admin:app", "write:*", "admin:*"].map(is_allowed), [false, false, true]);
}

#[test]
fn only_an_admin_of_everything_sends_the_pages_of_a_bulk_load() {
    let mut rig = Rig::start();
    let page = shoal_protocol::client::LoadPage {
        keyspace: rig.keyspace(),
        rows: Vec::new(),
        is_restore: false,
    };
    let request = ClientRequest::Data(DataRequest::Load(Box::new(page)));
    let code_for = |grant: &str| {
        let principal =
            Principal { rights: Rights::of(&[grant.parse().unwrap()]), ..Principal::operator() };
        rig.request_as(principal, request.clone()).unwrap_err().code()
    };
    // The last caller is only told that its page is empty.
    assert_eq!(
        ["admin:app", "write:*", "admin:*"].map(code_for),
        ["forbidden", "forbidden", "limit"]
    );
}
