//! Tests of `Repair` and `RowServer` together: two or three nodes, each with a map of objects in place of a store,
//! become equal.

mod side;

use std::collections::VecDeque;

use proptest::prelude::*;
use shoal_protocol::address::Place;
use shoal_protocol::error::RequestError;
use shoal_protocol::id::{Actor, Lsn, RefillCount};
use shoal_protocol::object::{Digest, DigestKey, Element, Mint, Operation, bind, merge};
use shoal_protocol::peer::{Applied, Refusal, ReplicaRequest, StoreGeneration};
use shoal_protocol::repair::{KeyPaging, RepairRequest, bucket_of};
use shoal_protocol::time::Hlc;

use bytes::Bytes;
use shoal_protocol::id::{KeyspaceId, ReplicationClass};
use shoal_storage::{BucketDigest, BucketKeys, PartitionDigests, RowKey};

use self::side::Side;
use super::*;

const CLASS: ReplicationClass = ReplicationClass { n: 2, r: 0, w: 0 };
const KEYSPACES: [KeyspaceId; 2] = [KeyspaceId(1), KeyspaceId(9)];
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

type Objects = BTreeMap<RowKey, Object>;

/// The index of the side that asks, and its id for the request.
type Requester = (usize, RequestId);

struct Rig {
    sides: Vec<Side>,
    now: Instant,
    /// Inputs that were not handled yet, with the index of the node that gets each.
    inputs: VecDeque<(usize, RepairInput)>,
    bytes: u64,
    /// Responses of the second node for which this is true get lost.
    lost: Option<fn(&PeerResponse) -> bool>,
    losses: usize,
    /// The partitions that the first node drops as soon as they are equal to those of a peer.
    leftovers: HeldData,
}

fn place(number: u32) -> Place {
    let keyspace = KEYSPACES[number as usize % 2];
    Place { keyspace, collection: Bytes::new(), key: number.to_string().into_bytes().into() }
}

fn key(number: u32) -> RowKey {
    RowKey::new(place(number).partition(CLASS), &place(number))
}

/// Returns a set to which one actor added an element with each of these dots.
fn object(dots: impl IntoIterator<Item = u64>) -> Object {
    let mut object = Object::default();
    for n in dots {
        let dot = shoal_protocol::causality::Dot { actor: Actor(7), n };
        let mint = Mint { dot, prev: n - 1, hlc: Hlc::default(), total: None };
        let operation = Operation::SetAdd { element: Element::Int(i64::try_from(n).unwrap()) };
        object.merge_into(&bind(&operation, &mint, &Object::default()).unwrap());
    }
    object
}

const DIGEST_KEY: DigestKey = DigestKey([3; 32]);

impl Rig {
    fn new<const COUNT: usize>(objects: [Objects; COUNT]) -> Self {
        let keys = (0..400).map(key).chain(objects.iter().flat_map(|side| side.keys().cloned()));
        let partitions: BTreeSet<Partition> = keys.map(|key| key.partition()).collect();
        let mut rig = Self {
            sides: objects.into_iter().enumerate().map(|(index, objects)| Side::new(index, objects)).collect(),
            now: Instant(1_000_000_000),
            inputs: VecDeque::new(),
            bytes: 0,
            lost: None,
            losses: 0,
            leftovers: HeldData::default(),
        };
        for index in 0..COUNT {
            let holding = Holding { others: rig.others(index).collect(), heal_count: 1, is_leftover: false };
            let held = HeldData {
                consistent: [].into(),
                partitions: partitions.iter().map(|partition| (*partition, holding.clone())).collect(),
                keyspaces: [(CLASS, KEYSPACES.into())].into(),
            };
            rig.inputs.push_back((index, RepairInput::Held(held)));
        }
        rig
    }

    fn others(&self, index: usize) -> impl Iterator<Item = NodeId> + use<> {
        NODES.into_iter().take(self.sides.len()).filter(move |node| *node != NODES[index])
    }

    fn come(&mut self, index: usize) {
        self.inputs.extend(self.others(index).map(|node| (index, RepairInput::PeerUp(node))));
        self.run();
    }

    /// Handles everything that becomes due in the next minute.
    fn run(&mut self) {
        let until = self.now + Duration::from_secs(60);
        loop {
            while let Some((index, input)) = self.inputs.pop_front() {
                let mut effects = Vec::new();
                self.sides[index].repair.handle(self.now, input, &mut effects);
                effects.into_iter().for_each(|effect| self.perform(index, effect));
            }
            let next = (0..self.sides.len())
                .filter_map(|index| Some((self.sides[index].repair.next_deadline()?, index)))
                .min();
            let Some((at, index)) = next.filter(|(at, _)| *at < until) else { return };
            self.now = self.now.max(at);
            self.inputs.push_back((index, RepairInput::Tick));
        }
    }

    fn perform(&mut self, index: usize, effect: RepairEffect) {
        match effect {
            RepairEffect::Request { to, request_id, request, .. } => {
                let at = NODES.iter().position(|node| *node == to).unwrap();
                if let PeerRequest::Repair(request) = request {
                    self.serve(at, (index, request_id), request);
                } else {
                    let is_shown = at == index || self.sides[at].is_synced;
                    let refused = PeerResponse::Refused(Refusal::NotSynced);
                    let response = if is_shown { self.sides[at].respond(&request) } else { refused };
                    self.respond_to(at, (index, request_id), response);
                }
            }
            RepairEffect::Ingest { request_id, rows, .. } => {
                assert!(rows.is_sorted_by(|a, b| a.0 < b.0) && !rows.is_empty());
                for (key, bytes) in rows {
                    let object = Object::decode(&bytes).unwrap();
                    self.sides[index].objects.entry(key).or_default().merge_into(&object);
                }
                self.sides[index].server.changed(shoal_storage::CellId::HOME, None);
                self.inputs.push_back((index, RepairInput::Ingested { request_id }));
            }
            RepairEffect::Heal { request_id, key, object } => {
                let place = key.place();
                let delta = object.encode();
                let cause = shoal_protocol::peer::ApplyCause::AntiEntropy;
                let applied =
                    self.sides[index].respond(&PeerRequest::Replica(ReplicaRequest::Apply { place, delta, cause }));
                self.inputs.push_back((index, RepairInput::Response { request_id, response: applied }));
            }
            RepairEffect::Verify(shoal_storage::ScrubRequest { partition, .. }) => {
                self.inputs.push_back((index, RepairInput::Verified { partition, report: Box::default() }));
            }
            RepairEffect::StoreScrubPosition(_) | RepairEffect::Release { .. } => {}
            RepairEffect::Refill(_) => self.inputs.push_back((index, RepairInput::Refilled)),
            RepairEffect::Pulled { partition, from } => self.sides[index].pulled.push((partition, from)),
            RepairEffect::Equal { partition, .. } if self.leftovers.partitions.remove(&partition).is_some() => {
                self.inputs.push_front((index, RepairInput::Held(self.leftovers.clone())));
                self.sides[index].objects.retain(|key, _| key.partition() != partition);
                self.sides[index].server.changed(shoal_storage::CellId::HOME, None);
            }
            RepairEffect::NotPulled { .. } | RepairEffect::Equal { .. } | RepairEffect::NoSource(_) => {}
        }
    }

    /// Lets a node's server respond to a request, and gives it the data that it requests.
    fn serve(&mut self, at: usize, from: Requester, request: RepairRequest) {
        let side = &mut self.sides[at];
        let is_shown = from.0 == at || side.is_synced;
        let shown = request.partitions().iter().copied().filter(|_| is_shown).collect();

        let mut effects = Vec::new();
        side.server.handle_request(from, request, Shown { shown, complete: BTreeSet::new() }, &mut effects);
        while let Some(effect) = effects.pop() {
            match effect {
                ServeEffect::Respond { to, response } => self.respond_to(at, to, response),
                ServeEffect::LostRows(_) => unreachable!("these sides lose no rows"),
                ServeEffect::Flush { query_id, .. } => self.sides[at].server.flushed(query_id, &mut effects),
                ServeEffect::List(cell) => {
                    let size = |key: &RowKey| (key.partition(), shoal_protocol::healing::Amount::default());
                    let filled = self.sides[at].objects.keys().map(size).collect();
                    self.sides[at].server.listed(cell, filled, &mut effects);
                }
                ServeEffect::Digests(partition) => {
                    let digests = self.sides[at].digests(partition);
                    self.sides[at].server.digests_read(partition, &digests, &mut effects);
                }
                ServeEffect::Keys { query_id, partition, buckets, paging, .. } => {
                    let keys = self.sides[at].list(partition, &buckets, &paging);
                    self.sides[at].server.keys_read(query_id, keys, &mut effects);
                }
            }
        }
    }

    fn respond_to(&mut self, at: usize, to: Requester, response: PeerResponse) {
        let (index, request_id) = to;
        if at != index {
            self.bytes += shoal_protocol::codec::encode(&response).len() as u64;
            if at == 1 && self.lost.is_some_and(|lost| lost(&response)) {
                self.losses += 1;
                return;
            }
        }
        self.inputs.push_back((index, RepairInput::Response { request_id, response }));
    }

    fn joined(&self) -> Objects {
        let mut joined = Objects::new();
        for (key, object) in self.sides.iter().flat_map(|side| &side.objects) {
            let held = joined.entry(key.clone()).or_default();
            *held = merge(held, object);
        }
        joined
    }
}

fn objects(sizes: impl IntoIterator<Item = (u32, u64)>) -> Objects {
    sizes.into_iter().map(|(number, dots)| (key(number), object(1..=dots))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(shoal_testkit::tier::count("cases", [10, 40, 400])))]
    #[test]
    fn whatever_two_nodes_hold_one_exchange_makes_them_equal(
        shared in proptest::collection::btree_map(0..400u32, 1..4u64, 0..200),
        [first, second] in proptest::array::uniform2(proptest::collection::btree_map(0..400u32, 1..6u64, 0..60)),
    ) {
        let with = |own: &BTreeMap<u32, u64>| objects(shared.iter().chain(own).map(|(number, dots)| (*number, *dots)));
        let mut rig = Rig::new([with(&first), with(&second)]);
        let expected = rig.joined();
        rig.come(0);
        prop_assert_eq!(&rig.sides[0].objects, &expected);
        prop_assert_eq!(&rig.sides[1].objects, &expected);
        prop_assert_eq!(rig.sides[0].repair.metrics().exchanges_count, 1);
        prop_assert!(rig.sides[0].repair.clean().all(|(_, _, clean)| clean.at.is_some()));
    }
}

#[test]
fn the_keys_of_one_bucket_are_compared_page_by_page() {
    let places = (0..).map(|number| Place { collection: "c".into(), ..place(number) });
    let keys = places.filter(|place| place.keyspace == KEYSPACES[0] && bucket_of(place) == 7).take(30);
    let keys: Vec<_> = keys.map(|place| RowKey::new(place.partition(CLASS), &place)).collect();
    let every = |step: usize| keys.iter().step_by(step).map(|key| (key.clone(), object([step as u64]))).collect();

    for page_rows in [3, usize::MAX] {
        let mut rig = Rig::new([every(2), every(3)]);
        rig.sides[1].page_rows = page_rows;
        let expected = rig.joined();
        rig.come(0);
        assert!(rig.sides.iter().all(|side| side.objects == expected));
        assert_eq!(rig.sides[0].repair.metrics().exchanges_count, 1);
    }
}

#[test]
fn nodes_that_are_equal_tell_each_other_roots_and_nothing_else() {
    let same = || objects((0..300).map(|number| (number, 2)));
    let mut rig = Rig::new([same(), same()]);
    rig.come(0);
    let partitions = rig.sides[0].repair.clean().count() as u64;
    assert!(rig.bytes <= 12 * partitions + 32, "{} bytes for {partitions} partitions", rig.bytes);
}

#[test]
fn a_pull_ends_without_an_object_that_is_too_large_but_its_partition_does_not_count_as_equal() {
    let mut rig = Rig::new([Objects::new(), objects((0..20).map(|number| (number, 2)))]);
    rig.sides[1].too_large = Some(place(7));
    let pulls: BTreeSet<_> = rig.joined().keys().map(|key| (key.partition(), NODES[1])).collect();
    rig.inputs.push_back((0, RepairInput::Wanted { pulls: pulls.clone() }));
    rig.come(0);

    assert_eq!(BTreeSet::from_iter(rig.sides[0].pulled.clone()), pulls);
    assert_eq!(rig.sides[0].objects.len(), 19);
    assert_eq!(rig.sides[0].repair.clean().filter(|(_, _, clean)| clean.at.is_none()).count(), 1);
}

#[test]
fn a_pull_of_everything_streams_it_and_is_told_once() {
    let mut rig = Rig::new([Objects::new(), objects((0..300).map(|number| (number, 2)))]);
    rig.come(0);
    assert_eq!(rig.sides[0].objects, rig.sides[1].objects);
    assert_eq!(rig.sides[0].repair.metrics().streamed.objects, 300);
    let pulls: BTreeSet<_> = rig.joined().keys().map(|key| (key.partition(), NODES[1])).collect();
    for _ in 0..2 {
        rig.inputs.push_back((0, RepairInput::Wanted { pulls: pulls.clone() }));
        rig.run();
        assert_eq!(BTreeSet::from_iter(rig.sides[0].pulled.clone()), pulls);
        assert_eq!(rig.sides[0].pulled.len(), pulls.len(), "each is told once");
    }
    let progress = rig.sides[0].repair.pulls();
    assert_eq!((progress.wanted_count, progress.done_count), (pulls.len(), pulls.len()));
}

#[test]
fn a_peer_that_lacks_most_of_a_partition_copies_it_and_is_not_sent_single_objects() {
    let partition = key(0).partition();
    let numbers = (0..100_000).filter(|number| key(*number).partition() == partition).take(200);
    let all = objects(numbers.map(|number| (number, 2)));
    let mut rig = Rig::new([all.clone(), Objects::new()]);
    rig.come(0);
    assert_eq!(rig.sides[1].objects.len(), 0, "nothing is pushed");
    rig.come(1);
    assert_eq!(rig.sides[1].objects, all);
    assert_eq!(rig.sides[1].repair.metrics().streamed.objects, all.len() as u64);
    assert_eq!([0, 1].map(|side| rig.sides[side].repair.never_clean_count()), [0, 0]);
}

#[test]
fn rows_that_several_peers_have_are_copied_from_one_of_them() {
    let all = || objects((0..300).map(|number| (number, 2)));
    let mut rig = Rig::new([Objects::new(), all(), all()]);
    rig.come(0);
    assert_eq!(rig.sides[0].objects, all());
    assert_eq!(rig.sides[0].repair.metrics().streamed.objects, 300);
    assert_eq!(rig.sides[0].repair.never_clean_count(), 0);
}

#[test]
fn a_partition_that_was_handed_over_to_one_peer_is_not_copied_back_from_another() {
    let with_dots = |dots| objects((0..300).map(|number| (number, dots)));
    let mut rig = Rig::new([with_dots(1), with_dots(2), with_dots(2)]);
    let holding = Holding { others: rig.others(0).collect(), heal_count: 2, is_leftover: true };
    let partitions: BTreeSet<Partition> = with_dots(1).keys().map(RowKey::partition).collect();
    rig.leftovers = HeldData {
        consistent: [].into(),
        partitions: partitions.iter().map(|partition| (*partition, holding.clone())).collect(),
        keyspaces: [(CLASS, KEYSPACES.into())].into(),
    };
    rig.inputs.push_back((0, RepairInput::Held(rig.leftovers.clone())));
    rig.inputs.push_back((0, RepairInput::AntiEntropy(rig.others(0).map(|node| (node, partitions.clone())).collect())));
    rig.come(0);
    assert_eq!(rig.sides[0].objects.len(), 0);

    rig.inputs.push_back((0, RepairInput::Lost { peer: NODES[1], partitions }));
    rig.run();
    assert_eq!(rig.sides[0].objects.len(), 0, "also if a peer has missed writes");
}

#[test]
fn a_source_that_is_catching_up_is_retried_later_and_never_believed() {
    let mut rig = Rig::new([Objects::new(), objects((0..50).map(|number| (number, 2)))]);
    rig.sides[1].is_synced = false;
    let pulls: BTreeSet<_> = rig.joined().keys().map(|key| (key.partition(), NODES[1])).collect();
    rig.inputs.push_back((0, RepairInput::Wanted { pulls: pulls.clone() }));
    rig.come(0);
    assert_eq!((rig.sides[0].objects.len(), rig.sides[0].pulled.len()), (0, 0));
    rig.sides[1].is_synced = true;
    rig.run();
    assert_eq!(rig.sides[0].pulled.len(), pulls.len());
    assert_eq!(rig.sides[0].objects, rig.sides[1].objects);
}

#[test]
fn what_gets_lost_is_requested_again_and_a_stream_goes_on_where_it_was() {
    fn is_later_page(response: &PeerResponse) -> bool {
        matches!(response, PeerResponse::Rows { rows, .. } if rows.iter().any(|(_, key, _)| key.ends_with(b"7")))
    }
    let mut rig = Rig::new([Objects::new(), objects((0..300).map(|number| (number, 2)))]);
    rig.lost = Some(is_later_page);
    rig.come(0);
    let before = rig.sides[0].repair.metrics().streamed.objects;
    assert!(rig.losses > 0 && rig.sides[0].objects != rig.sides[1].objects);
    rig.lost = None;
    rig.inputs.push_back((0, RepairInput::PeerDown(NODES[1])));
    rig.come(0);
    assert_eq!(rig.sides[0].objects, rig.sides[1].objects);
    let streamed = rig.sides[0].repair.metrics().streamed.objects;
    assert!(before > 0 && streamed <= 300, "{before}, then {streamed}: pages came twice");
}

#[test]
fn a_damaged_row_is_rebuilt_from_the_others() {
    let whole = || objects([(5, 4)]);
    let mut rig = Rig::new([whole(), whole()]);
    rig.come(0);
    rig.sides[0].objects.clear();
    rig.inputs.push_back((0, RepairInput::Damaged { keys: vec![key(5)] }));
    rig.run();
    assert_eq!(rig.sides[0].objects, whole());
    let metrics = rig.sides[0].repair.metrics();
    assert_eq!((metrics.damaged_count, metrics.healed_count), (1, 1));
}
