//! Explains the content of a key: each *piece* (a value, a set element, a flag or a part of a
//! counter) with the write that created it, and the writes that this one may have replaced.
//!
//! An object stores the set of all writes ever seen, but not which of them a given write had
//! observed. Therefore the explanation lists the writes that a value replaced *at most*: those that
//! were seen and left nothing, but no sibling.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use shoal_protocol::address::Address;
use shoal_protocol::causality::Dot;
use shoal_protocol::healing::{Explanation, HintView, RepairView, ReplicaRole, ReplicaView};
use shoal_protocol::id::{Actor, NodeId};
use shoal_protocol::object::{Content, DecodeError, Element, Live, Object, Writer};
use shoal_protocol::time::WallTime;

use super::gone::{Gone, Range};
use super::value::{element_json, plain};

/// The explanation of one key.
pub struct ExplainedKey<'a> {
    pub explanation: &'a Explanation,
    /// The object at each replica of the preference list, in order; `None` if it is unknown.
    pub objects: Vec<Option<Object>>,
    /// The join of all objects and hints, which is the state that every replica will reach.
    pub whole: Object,
    /// The writes that left nothing in `whole`.
    pub gone: Gone,
    pub hints: Vec<(&'a HintView, Object)>,
    /// Pairs of nodes: the first missed writes of the partition, and the second will deliver them.
    pub pending_handoffs: Vec<(String, String)>,
    pub names: BTreeMap<NodeId, String>,
    pub stores: BTreeMap<Actor, String>,
    /// The time by which values count as expired.
    now: WallTime,
}

impl<'a> ExplainedKey<'a> {
    pub fn of(
        explanation: &'a Explanation,
        repair: &[RepairView],
        now: WallTime,
    ) -> Result<Self, DecodeError> {
        let held = |replica: &ReplicaView| match &replica.held {
            Some(Ok(held)) => Object::decode(&held.object).map(Some),
            Some(Err(_)) | None => Ok(None),
        };
        let objects = explanation.replicas.iter().map(held).collect::<Result<Vec<_>, _>>()?;
        let hints = explanation.hints.iter().map(|hint| Ok((hint, Object::decode(&hint.delta)?)));
        let hints = hints.collect::<Result<Vec<_>, DecodeError>>()?;

        let mut whole = Object::default();
        for part in objects.iter().flatten().chain(hints.iter().map(|(_, delta)| delta)) {
            whole.merge_into(part);
        }

        let listed =
            explanation.replicas.iter().map(|replica| (replica.node, replica.name.clone()));
        let names: BTreeMap<_, _> =
            repair.iter().map(|view| (view.node, view.name.clone())).chain(listed).collect();
        let name = |node: NodeId| names.get(&node).cloned().unwrap_or_else(|| node.to_string());

        let mut pending = Vec::new();
        for view in repair {
            let by_it = view.report.iter().flat_map(|report| &report.pending_handoffs);
            let of_key =
                by_it.filter(|pending| pending.partitions.contains(&explanation.partition));
            pending.extend(of_key.map(|pending| (name(pending.target), view.name.clone())));
        }

        let stores = writers_of_stores(&whole, &explanation.stores);
        let gone = Gone::of(&whole);
        Ok(Self {
            explanation,
            objects,
            whole,
            gone,
            hints,
            pending_handoffs: pending,
            names,
            stores,
            now,
        })
    }

    pub fn state(&self, replica: &ReplicaView, object: Option<&Object>) -> String {
        match (&replica.held, object) {
            (Some(Err(why)), _) => why.clone(),
            (Some(Ok(_)), Some(object)) if *object == self.whole => "complete".to_owned(),
            (Some(Ok(_)), _) => "behind".to_owned(),
            (None, _) => "-".to_owned(),
        }
    }

    /// Returns, for each piece, the names of the replicas that have it.
    pub fn holders(&self, pieces: &[Live<'_>]) -> Vec<Vec<String>> {
        let mut holders = vec![Vec::new(); pieces.len()];
        let pieces: BTreeMap<_, _> = pieces
            .iter()
            .enumerate()
            .map(|(at, piece)| ((&piece.path, piece.by), (at, &piece.content)))
            .collect();
        for (replica, object) in self.explanation.replicas.iter().zip(&self.objects) {
            for piece in object.iter().flat_map(Object::live) {
                if let Some((at, content)) = pieces.get(&(&piece.path, piece.by))
                    && **content == piece.content
                {
                    holders[*at].push(replica.name.clone());
                }
            }
        }
        holders
    }

    /// Returns the first pieces of the content and their total number; an object can have hundreds
    /// of thousands.
    pub fn first_pieces(&self) -> (Vec<Live<'_>>, usize) {
        let mut live = self.whole.live();
        let count = live.len();
        live.truncate(PIECES_COUNT_MAX);
        (live, count)
    }

    /// Returns content that some replica still shows although it was replaced or deleted: the
    /// write, its content, and the writes of which at least one replaced it. If there are none, the
    /// content was deleted.
    pub fn outdated(&self) -> Vec<(Dot, String, Vec<Dot>)> {
        let live = self.first_pieces().0;
        let mut found = BTreeMap::new();
        for piece in self.objects.iter().flatten().flat_map(Object::live) {
            let Writer::Write(old) = piece.by else { continue };
            if found.len() < PIECES_COUNT_MAX && self.gone.covers(old) {
                let successor = |next: &Live<'_>| match next.by {
                    Writer::Write(dot) if next.path == piece.path && may_have_seen(dot, old) => {
                        Some(dot)
                    }
                    Writer::Write(_) | Writer::All(_) => None,
                };
                let successors = live.iter().filter_map(successor).take(WRITES_COUNT_MAX).collect();
                found.insert(old, (self.content(&piece), successors));
            }
        }
        found.into_iter().map(|(old, (content, by))| (old, content, by)).collect()
    }

    /// Returns a short text for a piece.
    pub fn content(&self, piece: &Live<'_>) -> String {
        content(piece, self.now)
    }

    pub fn name(&self, node: NodeId) -> String {
        self.names.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    pub fn document(&self, address: &Address) -> Json {
        let (live, live_count) = self.first_pieces();
        let live_document = |piece: &Live<'_>| live_document(piece, self.now);
        let replicas = self.explanation.replicas.iter().zip(&self.objects);
        let replicas =
            replicas.map(|(replica, object)| self.replica_document(replica, object.as_ref()));

        let live = live.iter().zip(self.holders(&live)).map(|(piece, holders)| {
            let mut document = live_document(piece);
            if let Writer::Write(dot) = piece.by {
                document["had_seen_at_most"] = ranges_document(self.gone.before(dot));
            }
            document["at"] = json!(holders);
            document
        });

        let hints = self.hints.iter().map(|(hint, delta)| {
            json!({
                "holder": self.name(hint.holder),
                "target": self.name(hint.target),
                "context": ranges_document(delta.context().ranges()),
                "live": self.pieces_document(delta),
            })
        });
        let pending =
            self.pending_handoffs.iter().map(|(target, by)| json!({ "to": target, "by": by }));
        let dot = |dot: &Dot| json!([dot.actor.to_string(), dot.n]);
        let outdated = self.outdated().into_iter().map(|(old, content, by)| {
            json!({
                "write": dot(&old),
                "content": content,
                "replaced_by_one_of": by.iter().map(dot).collect::<Vec<_>>(),
            })
        });

        json!({
            "address": address.to_string(),
            "partition": self.explanation.partition.index,
            "replicas": replicas.collect::<Vec<_>>(),
            "live": live.collect::<Vec<_>>(),
            "live_count": live_count,
            "gone": ranges_document(self.gone.ranges()),
            "outdated": outdated.collect::<Vec<_>>(),
            "hints": hints.collect::<Vec<_>>(),
            "pending_handoffs": pending.collect::<Vec<_>>(),
            "purged_through": super::date(self.whole.context().floor()),
            "writers": self.stores.iter().map(|(actor, node)| (actor.to_string(), json!(node))).collect::<serde_json::Map<_, _>>(),
        })
    }

    /// Describes what one replica holds, and which writes it lacks.
    fn replica_document(&self, replica: &ReplicaView, object: Option<&Object>) -> Json {
        let held = replica.held.as_ref().and_then(|held| held.as_ref().ok());
        let digest = held.map(|held| format!("{:032x}", held.digest.0));
        let lacks = object.map(|object| {
            let missing = self.whole.context().minus(object.context());
            ranges_document(missing.ranges())
        });
        json!({
            "name": replica.name,
            "node": replica.node.to_string(),
            "role": role(replica.role),
            "state": self.state(replica, object),
            "digest": digest,
            "context": object.map(|object| ranges_document(object.context().ranges())),
            "lacks": lacks,
            "live": object.map(|object| self.pieces_document(object)),
        })
    }

    fn pieces_document(&self, object: &Object) -> Vec<Json> {
        let pieces = object.live();
        pieces.iter().take(PIECES_COUNT_MAX).map(|piece| live_document(piece, self.now)).collect()
    }
}

/// Returns the actors under which these stores have written to `object`, each with the name of its
/// node.
fn writers_of_stores(object: &Object, stores: &[(Actor, String)]) -> BTreeMap<Actor, String> {
    let named = |actor: Actor| {
        Some((actor, stores.iter().find(|(store, _)| actor.is_of(*store))?.1.clone()))
    };
    object
        .context()
        .actors()
        .chain(object.live().iter().map(|piece| writer(piece).0))
        .filter_map(named)
        .collect()
}

/// Returns the actor that has written a piece, and the number of its write if the piece has only
/// one.
const fn writer(piece: &Live<'_>) -> (Actor, Option<u64>) {
    match piece.by {
        Writer::Write(dot) => (dot.actor, Some(dot.n)),
        Writer::All(actor) => (actor, None),
    }
}

/// Whether a write may have observed another one that left nothing. A writer's own later writes are
/// excluded.
fn may_have_seen(dot: Dot, old: Dot) -> bool {
    old.actor != dot.actor || old.n <= dot.n
}

fn content(piece: &Live<'_>, now: WallTime) -> String {
    let what = match &piece.content {
        Content::Value(value, _) if value.is_expired(now) => "expired".to_owned(),
        Content::Value(value, _) => plain(value),
        Content::On => "on".to_owned(),
        Content::Element(element) => element_json(&beginning(element)).to_string(),
        Content::Removed(element) => format!("without {}", element_json(&beginning(element))),
        Content::Part(part) => format!("{part:+}"),
    };
    let path: String = path(piece).iter().map(|field| format!("{field}: ")).collect();
    path + &short(&what)
}

/// Returns somewhat more of an element than is shown. A large element can have a thousand pieces,
/// one for each write.
fn beginning(element: &Element) -> Element {
    let bytes_max = 2 * TEXT_BYTES_MAX;
    match element {
        Element::Text(text) => {
            Element::Text(text[..text.floor_char_boundary(bytes_max)].to_owned())
        }
        Element::Bytes(bytes) => Element::Bytes(bytes.slice(..bytes.len().min(bytes_max))),
        Element::Int(int) => Element::Int(*int),
    }
}

/// Returns the fields that lead to a piece. Long names are shortened and the last fields may be
/// omitted, because every piece below repeats the path.
fn path(piece: &Live<'_>) -> Vec<String> {
    let mut bytes = 0;
    let is_within = |field: &String| {
        bytes += field.len();
        bytes <= PATH_BYTES_MAX
    };
    piece.path.iter().map(|field| short(field)).take_while(is_within).collect()
}

/// Shortens a text to `TEXT_BYTES_MAX`.
fn short(text: &str) -> String {
    if text.len() <= TEXT_BYTES_MAX {
        return text.to_owned();
    }
    format!("{}...", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)])
}

fn live_document(piece: &Live<'_>, now: WallTime) -> Json {
    let (writer, number) = writer(piece);
    let written_at = match piece.content {
        Content::Value(_, hlc) => Some(hlc.wall().0),
        Content::On | Content::Element(_) | Content::Removed(_) | Content::Part(_) => None,
    };
    json!({
        "path": path(piece),
        "content": content(&Live { path: Vec::new(), ..piece.clone() }, now),
        "writer": writer.to_string(),
        "number": number,
        "written_at": written_at,
    })
}

/// Returns the first ranges as `[writer, first, last]`.
fn ranges_document(ranges: impl Iterator<Item = Range>) -> Json {
    ranges
        .take(WRITES_COUNT_MAX)
        .map(|(actor, lo, hi)| json!([actor.to_string(), lo + 1, hi]))
        .collect()
}

/// Largest number of pieces in an explanation.
const PIECES_COUNT_MAX: usize = 1_000;
/// Largest number of other writes, or ranges of them, that are listed with a piece.
const WRITES_COUNT_MAX: usize = 64;
/// Largest excerpt of a value, an element or a field name, in bytes. An explanation shows the
/// origin of content, not all of it.
const TEXT_BYTES_MAX: usize = 200;
/// Longest path of fields, in bytes.
const PATH_BYTES_MAX: usize = 1_000;

pub const fn role(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Primary => "primary",
        ReplicaRole::Former => "former",
        ReplicaRole::Fallback => "fallback",
    }
}

#[cfg(test)]
mod tests {
    use shoal_protocol::healing::Held;
    use shoal_protocol::id::{Partition, ReplicationClass};
    use shoal_protocol::object::{Digest, Mint, Operation, bind};
    use shoal_protocol::time::Hlc;

    use super::*;

    /// Returns how many bytes are allocated to explain a set of 1,000 elements. Its writer has made
    /// `gone_count` other writes that left nothing.
    fn allocated_bytes(gone_count: u64) -> u64 {
        let dot = |n| Dot { actor: Actor(1), n };
        let mut object = Object::of_context((0..gone_count).map(|at| dot(2 * at + 1)).collect());
        for at in 1..=1_000 {
            let mint = Mint { dot: dot(2 * at), prev: 2 * at - 1, hlc: Hlc(1), total: None };
            let add = Operation::SetAdd { element: Element::Text(at.to_string()) };
            object.merge_into(&bind(&add, &mint, &Object::default()).unwrap());
        }
        let held = Some(Ok(Held { object: object.encode(), digest: Digest(1) }));
        let explanation = Explanation {
            partition: Partition { class: ReplicationClass::new(3, 0, 0), index: 3 },
            replicas: vec![ReplicaView {
                node: NodeId(1),
                name: "n1".into(),
                role: ReplicaRole::Primary,
                held,
            }],
            hints: Vec::new(),
            stores: Vec::new(),
        };
        let allocated = allocation_counter::measure(|| {
            let document = ExplainedKey::of(&explanation, &[], WallTime(0))
                .unwrap()
                .document(&Address::parse("app/sets/a").unwrap());
            assert_eq!(
                document["live"][999]["had_seen_at_most"].as_array().unwrap().len(),
                WRITES_COUNT_MAX
            );
        });
        allocated.bytes_total
    }

    #[test]
    fn an_explanation_copies_the_writes_that_it_shows_and_no_others() {
        let few = allocated_bytes(1_000);
        let many = allocated_bytes(20_000);
        assert!(many < 2 * few, "{many} bytes with 20 times the writes, instead of {few}");
    }
}
