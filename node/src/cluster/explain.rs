//! `shoal explain`: shows how a key got its current content, and which replicas are behind.
//!
//! An object stores its live content, each piece with the write that created it (a *dot*), and the
//! set of all writes ever seen, but not which of them a given write had observed. So the command
//! prints *at most* which writes a value replaced: those that were seen and left nothing, but no
//! sibling. A hint still knows exactly what its own write had observed, because it has not been
//! merged yet.
//! Dots are printed as WRITER:NUMBER. The writer is a session (`s-` and the end of its id) or, for
//! clients without one, a node: by its name, or as `node-` and the end of an id if it wrote before
//! its last start, or bound the write for another node. A writer numbers its writes across all
//! keys, so the range of an object can include writes to other keys.

use std::fmt::Write as _;

use shoal_client::Error;
use shoal_protocol::address::Address;
use shoal_protocol::causality::Dot;
use shoal_protocol::healing::ReplicaView;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Content, DecodeError, Live, Object, Writer};
use shoal_server::json::reports::{ExplainedKey, Gone, Range, date, role};
use shoal_server::os::clock::wall_time;

use crate::connection::{Connect, address};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, excerpt, plural};
use crate::terminal::progress::span;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KEYSPACE/COLLECTION/KEY or KEYSPACE/KEY
    #[arg(value_parser = address)]
    address: Address,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let explanation = client.explain(&args.address).await?;
    let repair = match client.repair().await {
        // A token that can read the key may lack the right to see pending handoffs between nodes.
        Err(error) if error.code() == "forbidden" => Vec::new(),
        views => views?,
    };
    let damaged = |error: DecodeError| Error::Protocol {
        reason: format!("cannot decode a replica's object: {error}"),
    };
    let known = ExplainedKey::of(&explanation, &repair, wall_time()).map_err(damaged)?;
    if out.is_json() {
        out.document(&known.document(&args.address))
    } else {
        print(&known, &args.address, out)
    }
}

fn print(known: &ExplainedKey<'_>, address: &Address, out: &mut Output) -> Result<(), Failure> {
    let index = known.explanation.partition.index;
    out.line(format_args!("{address} is in partition {index}"))?;
    out.line("")?;
    out.table(&replicas_table(known))?;
    out.line("")?;

    let (live, live_count) = known.first_pieces();
    if live.is_empty() {
        out.line(if known.whole.context().is_empty() {
            "The key was never written, or it was deleted and its tombstone was purged."
        } else {
            "The key is deleted or has expired. Its tombstone stays for up to ten days after its last write."
        })?;
    } else {
        out.table(&content_table(known, &live))?;
    }
    if live.len() < live_count {
        out.line(format_args!("... and {}", plural(live_count - live.len(), "more piece")))?;
    }

    if !known.gone.is_empty() || !known.hints.is_empty() || !known.pending_handoffs.is_empty() {
        out.line("")?;
    }
    if !known.gone.is_empty() {
        let gone = ranges_text(known, known.gone.ranges());
        out.line(format_args!("gone      {gone}: replaced, deleted, or writes to other keys"))?;
    }
    for (old, content, by) in known.outdated() {
        out.line(format_args!("outdated  {}", replaced(known, old, &content, &by)))?;
    }
    if let Some(day) = date(known.whole.context().floor()) {
        out.line(format_args!("purged    the history of the writers that ended by {day}"))?;
    }
    for (hint, delta) in &known.hints {
        let holder = known.name(hint.holder);
        let target = known.name(hint.target);
        out.line(format_args!(
            "hint      {holder} keeps for {target}: {}",
            hint_text(known, delta)
        ))?;
    }
    known.pending_handoffs.iter().try_for_each(|(target, by)| {
        out.line(format_args!(
            "handoff   {target} missed writes of partition {index} and receives them from {by}"
        ))
    })
}

fn replicas_table(known: &ExplainedKey<'_>) -> Vec<Vec<String>> {
    let head =
        ["REPLICA", "ROLE", "STATE", "DIGEST", "SIBLINGS", "LACKS"].map(str::to_owned).to_vec();
    let row = |(replica, object): (&ReplicaView, &Option<Object>)| {
        let mut cells = vec![
            replica.name.clone(),
            role(replica.role).to_owned(),
            known.state(replica, object.as_ref()),
        ];
        if let (Some(Ok(held)), Some(object)) = (&replica.held, object) {
            let lacks = known.whole.context().minus(object.context());
            let siblings = object
                .live()
                .iter()
                .filter(|live| matches!(live.content, Content::Value(..)))
                .count();
            cells.push(format!("{:032x}", held.digest.0)[..DIGEST_CHARS].to_owned());
            cells.push(siblings.to_string());
            cells.push(if lacks.is_empty() {
                "-".to_owned()
            } else {
                ranges_text(known, lacks.ranges())
            });
        }
        cells
    };
    std::iter::once(head)
        .chain(known.explanation.replicas.iter().zip(&known.objects).map(row))
        .collect()
}

fn content_table(known: &ExplainedKey<'_>, live: &[Live<'_>]) -> Vec<Vec<String>> {
    let head = ["CONTENT", "WRITTEN BY", "WHEN", "AT", "HAD SEEN"].map(str::to_owned).to_vec();
    let row = |(piece, holders): (&Live<'_>, Vec<String>)| {
        let (by, had_seen) = match piece.by {
            Writer::Write(dot) => (dot_text(known, dot), had_seen(known, dot)),
            Writer::All(actor) => {
                (format!("{}, in total", writer_text(known, actor)), "-".to_owned())
            }
        };
        vec![
            excerpt(&known.content(piece), CONTENT_CHARS),
            by,
            when(piece),
            holders.join(" "),
            had_seen,
        ]
    };
    std::iter::once(head).chain(live.iter().zip(known.holders(live)).map(row)).collect()
}

/// Formats the writes that a write may have replaced.
fn had_seen(known: &ExplainedKey<'_>, dot: Dot) -> String {
    let seen = ranges_text(known, known.gone.before(dot));
    if seen.is_empty() { "nothing".to_owned() } else { format!("at most {seen}") }
}

/// Describes a write that some replica still shows although another write replaced it.
fn replaced(known: &ExplainedKey<'_>, old: Dot, content: &str, by: &[Dot]) -> String {
    let by: Vec<String> = by.iter().map(|dot| dot_text(known, *dot)).collect();
    let end = if by.is_empty() {
        "deleted".to_owned()
    } else {
        format!("replaced by {}", by.join(" or "))
    };
    format!("{} ({}) was {end}", excerpt(content, CONTENT_CHARS), dot_text(known, old))
}

/// Formats a hint: its content and the writes that it had observed.
fn hint_text(known: &ExplainedKey<'_>, delta: &Object) -> String {
    let live = delta.live();
    let mut text = live
        .iter()
        .map(|piece| excerpt(&known.content(piece), CONTENT_CHARS))
        .collect::<Vec<_>>()
        .join(", ");
    if let [Live { by: Writer::Write(dot), .. }] = &live[..] {
        let seen = ranges_text(known, Gone::of(delta).before(*dot));
        let seen = if seen.is_empty() { "nothing" } else { &seen };
        // Writing to a string cannot fail.
        let _ = write!(text, " ({}, having seen {seen})", dot_text(known, *dot));
    } else {
        let _ = write!(text, " ({})", ranges_text(known, delta.context().ranges()));
    }
    text
}

/// Formats the first ranges of writes; an object can have hundreds of thousands.
fn ranges_text(known: &ExplainedKey<'_>, mut ranges: impl Iterator<Item = Range>) -> String {
    let range = |(actor, lo, hi): Range| {
        let writer = writer_text(known, actor);
        let first = lo + 1;
        if first == hi { format!("{writer}:{hi}") } else { format!("{writer}:{first}-{hi}") }
    };
    let mut shown: Vec<String> = ranges.by_ref().take(RANGES_COUNT_MAX).map(range).collect();
    shown.extend(ranges.next().map(|_| "...".to_owned()));
    shown.join(" ")
}

fn dot_text(known: &ExplainedKey<'_>, dot: Dot) -> String {
    format!("{}:{}", writer_text(known, dot.actor), dot.n)
}

fn writer_text(known: &ExplainedKey<'_>, actor: Actor) -> String {
    // The last byte is the same in all actors of nodes.
    let id = Actor(if actor.is_session() { actor.0 } else { actor.0 >> u8::BITS }).to_string();
    let end = &id[id.len() - WRITER_CHARS..];
    match known.stores.get(&actor) {
        Some(node) => node.clone(),
        None if actor.summed_days().is_some() => "purged writers".to_owned(),
        None if actor.is_session() => format!("s-{end}"),
        None => format!("node-{end}"),
    }
}

fn when(piece: &Live<'_>) -> String {
    match piece.content {
        Content::Value(_, hlc) => {
            format!("{} ago", span(wall_time().0.saturating_sub(hlc.wall().0) / 1_000))
        }
        Content::On | Content::Element(_) | Content::Removed(_) | Content::Part(_) => {
            "-".to_owned()
        }
    }
}

/// Enough characters to tell a few digests apart.
const DIGEST_CHARS: usize = 8;
/// Characters of a writer's id.
const WRITER_CHARS: usize = 4;
/// Characters of content in a table.
const CONTENT_CHARS: usize = 40;
/// Most ranges of writes in one place.
const RANGES_COUNT_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use shoal_protocol::healing::{Explanation, Held, HintView, ReplicaRole};
    use shoal_protocol::id::{NodeId, Partition, ReplicationClass};
    use shoal_protocol::object::{Digest, Mint, Operation, Value, bind};
    use shoal_protocol::time::{Hlc, WallTime};

    use super::*;

    const SESSION: Actor = Actor::session(30_000, 0xabcd);
    const NODE: Actor = Actor(7);

    fn write(actor: Actor, n: u64, value: &'static str, observed: &Object) -> Object {
        let dot = Dot { actor, n };
        let mint = Mint { dot, prev: dot.n - 1, hlc: Hlc(1), total: None };
        bind(&Operation::Replace { value: Value::json(value) }, &mint, observed).unwrap()
    }

    fn replica(node: u64, held: Result<&Object, &str>) -> ReplicaView {
        let held = held
            .map(|object| Held { object: object.encode(), digest: Digest(1) })
            .map_err(str::to_owned);
        ReplicaView {
            node: NodeId(node),
            name: format!("n{node}"),
            role: ReplicaRole::Primary,
            held: Some(held),
        }
    }

    /// A node wrote 1, two sessions replaced it concurrently, and one replica has only the first of
    /// their writes.
    #[test]
    fn siblings_and_the_writes_that_a_replica_lacks_are_listed() {
        let first = write(NODE, 1, "1", &Object::default());
        let one = write(SESSION, 1, "2", &first);
        let other = write(SESSION, 2, "3", &first);
        let mut behind = first.clone();
        behind.merge_into(&one);
        let mut whole = behind.clone();
        whole.merge_into(&other);

        let hint = HintView { holder: NodeId(4), target: NodeId(2), delta: other.encode() };
        let explanation = Explanation {
            partition: Partition { class: ReplicationClass::new(3, 0, 0), index: 3 },
            replicas: vec![
                replica(1, Ok(&whole)),
                replica(2, Ok(&behind)),
                replica(3, Err("no response")),
            ],
            hints: vec![hint],
            stores: vec![(NODE, "n1".into())],
        };
        let known = ExplainedKey::of(&explanation, &[], WallTime(0)).unwrap();

        let column = |table: &[Vec<String>], at: usize| -> Vec<String> {
            table[1..].iter().map(|row| row.get(at).cloned().unwrap_or_default()).collect()
        };
        let replicas = replicas_table(&known);
        assert_eq!(column(&replicas, 2), ["complete", "behind", "no response"]);
        assert_eq!(column(&replicas, 5), ["-", "s-abcd:2", ""]);

        let content = content_table(&known, &known.whole.live());
        assert_eq!(column(&content, 0), ["2", "3"]);
        assert_eq!(column(&content, 1), ["s-abcd:1", "s-abcd:2"]);
        assert_eq!(column(&content, 3), ["n1 n2", "n1"]);
        assert_eq!(column(&content, 4), ["at most n1:1", "at most n1:1"]);
        assert_eq!(hint_text(&known, &known.hints[0].1), "3 (s-abcd:2, having seen n1:1)");
        assert_eq!(known.outdated(), []);
    }

    #[test]
    fn outdated_content_is_listed_with_the_write_that_replaced_it() {
        let first = write(NODE, 1, "1", &Object::default());
        let mut whole = first.clone();
        whole.merge_into(&write(SESSION, 1, "2", &first));
        let explanation = |whole: &Object| Explanation {
            partition: Partition { class: ReplicationClass::new(3, 0, 0), index: 3 },
            replicas: vec![replica(1, Ok(whole)), replica(2, Ok(&first))],
            hints: Vec::new(),
            stores: vec![(NODE, "n1".into())],
        };
        let said = |explanation: &Explanation| {
            let known = ExplainedKey::of(explanation, &[], WallTime(0)).unwrap();
            let outdated = known.outdated();
            outdated
                .iter()
                .map(|(old, content, by)| replaced(&known, *old, content, by))
                .collect::<Vec<_>>()
        };
        assert_eq!(said(&explanation(&whole)), ["1 (n1:1) was replaced by s-abcd:1"]);
        let deleted = Object::of_context(whole.context().clone());
        assert_eq!(said(&explanation(&deleted)), ["1 (n1:1) was deleted"]);
    }

    #[test]
    fn a_value_is_shown_as_expired_while_its_bytes_are_still_stored() {
        let value = Value { expires_at: Some(WallTime(9)), ..Value::json("1") };
        let mint = Mint { dot: Dot { actor: NODE, n: 1 }, prev: 0, hlc: Hlc(1), total: None };
        let object = bind(&Operation::Replace { value }, &mint, &Object::default()).unwrap();
        let explanation = Explanation {
            partition: Partition { class: ReplicationClass::new(3, 0, 0), index: 3 },
            replicas: vec![replica(1, Ok(&object))],
            hints: Vec::new(),
            stores: Vec::new(),
        };
        let shown = |now| {
            ExplainedKey::of(&explanation, &[], WallTime(now)).unwrap().content(&object.live()[0])
        };
        assert_eq!([shown(8), shown(9)], ["1", "expired"]);
    }

    #[test]
    fn a_long_list_of_writes_ends_after_the_first_ones() {
        let context = (0..100).map(|at| Dot { actor: NODE, n: 2 * at + 1 }).collect();
        let explanation = Explanation {
            partition: Partition { class: ReplicationClass::new(3, 0, 0), index: 3 },
            replicas: vec![replica(1, Ok(&Object::of_context(context)))],
            hints: Vec::new(),
            stores: vec![(NODE, "n1".into())],
        };
        let known = ExplainedKey::of(&explanation, &[], WallTime(0)).unwrap();
        let gone = ranges_text(&known, known.gone.ranges());
        assert!(gone.starts_with("n1:1 n1:3 ") && gone.ends_with(" n1:31 ..."), "{gone}");
    }
}
