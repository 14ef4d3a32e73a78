//! Collects the answers of all nodes for a client: about the members, repair, the sizes of partitions, or one
//! key.
//!
//! Side by side, the nodes' lists of members show a network split that only one side has noticed.
//! Shape: a client's request becomes a question to every node that can be reached, this one included. The
//! client gets the answers when all have arrived, or those that there are at the deadline. Invariant: a node
//! that did not answer is listed without an answer, never left out.

use std::collections::BTreeMap;

use shoal_protocol::address::Place;
use shoal_protocol::client::{ClientResponse, MemberView};
use shoal_protocol::healing::RepairView;
use shoal_protocol::id::{NodeId, Partition, RequestId};
use shoal_protocol::peer::{NodeRequest, PeerCall, PeerRequest, PeerResponse, ReplicaRequest};
use shoal_protocol::repair::{RepairAnswer, RepairAsk};
use shoal_protocol::time::{Instant, Now};

use super::calls::Owner;
use super::clients::WaitingClient;
use super::peers::ReplicaCall;
use super::work::Turn;
use super::{Asker, ClientTag, Effect, Node};
use crate::budget::Hold;

/// Requests that wait for the answers of nodes.
#[derive(Debug, Default)]
pub(super) struct Views {
    open: Vec<Gathering>,
}

/// The data that a client asks for.
#[derive(Clone, Debug)]
pub(super) enum Subject {
    Members,
    Repair,
    Sizes,
    Key(Place, Partition),
}

impl Subject {
    /// Returns the request to another node.
    fn request(&self, source: Source) -> PeerRequest {
        match self {
            Self::Members => PeerRequest::Node(NodeRequest::Members),
            Self::Repair => PeerRequest::Node(NodeRequest::Report),
            Self::Sizes => PeerRequest::Repair(RepairAsk::Sizes),
            Self::Key(place, _) => PeerRequest::Replica(source.request(place)),
        }
    }
}

/// The node to ask, and for what: its own data, or the hint that it keeps for another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub(super) node: NodeId,
    pub(super) kept_for: Option<NodeId>,
}

impl Source {
    pub(super) const fn of(node: NodeId) -> Self {
        Self { node, kept_for: None }
    }

    /// The request for what the node has of an object.
    fn request(&self, place: &Place) -> ReplicaRequest {
        let place = place.clone();
        match self.kept_for {
            None => ReplicaRequest::Get { place, have: None },
            Some(target) => ReplicaRequest::Held { target, place },
        }
    }
}

pub(super) type Answers = BTreeMap<Source, PeerResponse>;

#[derive(Debug)]
struct Gathering {
    tag: ClientTag,
    /// The memory that the answers take of the client's share.
    held: Option<Hold>,
    until: Instant,
    subject: Subject,
    waiting: BTreeMap<RequestId, Source>,
    answers: Answers,
}

impl Views {
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.open.iter().map(|gathering| gathering.until).min()
    }

    /// Drops the requests of clients that have gone.
    pub(super) fn forget(&mut self, is_gone: impl Fn(&ClientTag) -> bool) {
        self.open.retain(|gathering| !is_gone(&gathering.tag));
    }

    /// Gives up the questions to a node that cannot be reached any more.
    fn lose(&mut self, node: NodeId) {
        for gathering in &mut self.open {
            gathering.waiting.retain(|_, asked| asked.node != node);
        }
    }

    /// Notes an answer, if it belongs to one of these questions.
    fn answered(&mut self, from: NodeId, (id, response): (RequestId, PeerResponse)) {
        let is_asked = |open: &&mut Gathering| open.waiting.get(&id).is_some_and(|asked| asked.node == from);
        let Some(open) = self.open.iter_mut().find(is_asked) else { return };
        let source = open.waiting.remove(&id);
        open.answers.extend(source.map(|source| (source, response)));
    }
}

impl Node {
    /// Asks all nodes about a subject, on behalf of a client.
    pub(super) fn gather_views(
        &mut self,
        now: Now,
        client: WaitingClient,
        (subject, held): (Subject, Option<Hold>),
        out: &mut Vec<Effect>,
    ) {
        let WaitingClient { tag, deadline } = client;
        // The answer must reach the client before the deadline.
        let until = now.instant + deadline.since(now.instant) / 2;
        let (mut waiting, mut own) = (BTreeMap::new(), Vec::new());
        for source in self.sources(&subject) {
            let id = self.routing.calls.fresh(Owner::Views);
            if source.node == self.config.node {
                own.push((id, source));
            } else if self.cluster.peers.alive.contains(&source.node) {
                let call = PeerCall::new(until.since(now.instant), None, subject.request(source));
                out.push(Effect::Call { to: source.node, request: id, call });
            } else {
                continue;
            }
            waiting.insert(id, source);
        }
        self.views.open.push(Gathering {
            tag,
            held,
            until,
            subject: subject.clone(),
            waiting,
            answers: Answers::new(),
        });
        let mut turn = self.begin_turn(now, out);
        for (id, source) in own {
            self.ask_own_view(&mut turn, (id, until), (&subject, source));
        }
        self.route(turn);
        self.advance_views(now, out);
    }

    /// Asks this node what the others are asked.
    fn ask_own_view(
        &mut self,
        turn: &mut Turn<'_>,
        (id, until): (RequestId, Instant),
        (subject, source): (&Subject, Source),
    ) {
        let response = match subject {
            Subject::Members => PeerResponse::Members(self.members_status()),
            Subject::Repair => PeerResponse::Report(Box::new(self.repair_report(turn.now.instant))),
            Subject::Sizes => return self.compare_asked(turn, Asker::View(id), RepairAsk::Sizes),
            Subject::Key(place, _) => {
                return self.serve(
                    turn,
                    Asker::View(id),
                    ReplicaCall { deadline: until, request: source.request(place), is_repair: true },
                );
            }
        };
        self.views.answered(self.config.node, (id, response));
    }

    /// Continues without a node that cannot be reached any more.
    pub(super) fn views_lost(&mut self, now: Now, node: NodeId, out: &mut Vec<Effect>) {
        self.views.lose(node);
        self.advance_views(now, out);
    }

    /// Handles the answer to one of these questions.
    pub(super) fn view_answered(
        &mut self,
        now: Now,
        from: NodeId,
        answer: (RequestId, PeerResponse),
        out: &mut Vec<Effect>,
    ) {
        self.views.answered(from, answer);
        self.advance_views(now, out);
    }

    /// Answers the requests that have all answers, or have waited long enough.
    pub(super) fn advance_views(&mut self, now: Now, out: &mut Vec<Effect>) {
        for gathering in std::mem::take(&mut self.views.open) {
            if gathering.waiting.is_empty() || gathering.until <= now.instant {
                let seen = self.seen(&gathering.subject, &gathering.answers);
                let (ClientTag { connection, request }, held) = (gathering.tag, gathering.held);
                out.push(Effect::AnswerClient { connection, request, result: Ok(seen), held });
            } else {
                self.views.open.push(gathering);
            }
        }
    }

    /// Returns the nodes to ask about a subject.
    fn sources(&self, subject: &Subject) -> Vec<Source> {
        match subject {
            Subject::Members | Subject::Repair | Subject::Sizes => {
                self.known_nodes().into_keys().map(Source::of).collect()
            }
            Subject::Key(_, partition) => self.sources_about(*partition),
        }
    }

    fn seen(&self, subject: &Subject, answers: &Answers) -> ClientResponse {
        let nodes = self.known_nodes().into_iter();
        match subject {
            Subject::Members => ClientResponse::MemberViews(
                nodes
                    .map(|(node, name)| {
                        let members = match answers.get(&Source::of(node)) {
                            Some(PeerResponse::Members(members)) => Some(members.clone()),
                            Some(_) | None => None,
                        };
                        MemberView { node, name, members }
                    })
                    .collect(),
            ),
            Subject::Repair => ClientResponse::Repair(
                nodes
                    .map(|(node, name)| {
                        let report = match answers.get(&Source::of(node)) {
                            Some(PeerResponse::Report(report)) => Some((**report).clone()),
                            Some(_) | None => None,
                        };
                        RepairView { node, name, report }
                    })
                    .collect(),
            ),
            Subject::Sizes => ClientResponse::Layouts(self.layouts_weighed(Some(&largest(answers)))),
            Subject::Key(_, partition) => ClientResponse::Explained(self.explanation(*partition, answers)),
        }
    }

    /// Returns the names of all known nodes, including this one.
    pub(super) fn known_nodes(&self) -> BTreeMap<NodeId, String> {
        let others = self.cluster.peers.gossip.members().map(|(member, _)| (member.node, member.name.clone()));
        others.chain([(self.config.node, self.config.name.clone())]).collect()
    }
}

/// Returns the size in bytes of each partition at the holder that has most of it. Other holders may still be
/// pulling it.
fn largest(answers: &Answers) -> BTreeMap<Partition, u64> {
    let mut sizes = BTreeMap::new();
    for answer in answers.values() {
        let PeerResponse::Repair(RepairAnswer::Sizes(held)) = answer else { continue };
        for (partition, size) in held {
            let known = sizes.entry(*partition).or_default();
            *known = size.bytes.max(*known);
        }
    }
    sizes
}
