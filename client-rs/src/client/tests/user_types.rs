//! An application's own types under concurrent writes: every result is read as something that was
//! written. No node takes part: the writes are bound to one read, and their deltas are merged.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use shoal_protocol::causality::Dot;
use shoal_protocol::id::Actor;
use shoal_protocol::object::{Conflict, Mint, Object, Operation, bind, merge};
use shoal_protocol::time::{Hlc, WallTime};

use crate::client::document::whole;
use crate::value::decode_document;
use crate::{Atomic, Patch};

/// A type that nests itself, so that random values have random shapes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Tree {
    plain: PlainEnum,
    #[serde(with = "crate::atomic")]
    tagged: TaggedEnum,
    #[serde(with = "crate::atomic")]
    untagged: UntaggedEnum,
    #[serde(flatten)]
    flattened: Flattened,
    #[serde(skip_serializing_if = "Option::is_none")]
    left: Option<Box<Tree>>,
    children: BTreeMap<u8, Tree>,
    list: Vec<PlainEnum>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flattened {
    maybe: Option<PlainEnum>,
    adjacent: Atomic<AdjacentEnum>,
    by_name: BTreeMap<String, PlainEnum>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum PlainEnum {
    Unit,
    Newtype(u8),
    Tuple(u8, bool),
    Struct { a: u8, b: Option<u8> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", deny_unknown_fields)]
enum TaggedEnum {
    Card { digits: u8 },
    Bank { iban: String },
    Cash {},
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "t", content = "c")]
enum AdjacentEnum {
    Empty,
    Full { level: u8 },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum UntaggedEnum {
    Number(u8),
    Point { x: u8, y: u8 },
    Named { name: String },
}

fn plain() -> impl Strategy<Value = PlainEnum> {
    prop_oneof![
        Just(PlainEnum::Unit),
        any::<u8>().prop_map(PlainEnum::Newtype),
        any::<(u8, bool)>().prop_map(|(a, b)| PlainEnum::Tuple(a, b)),
        any::<(u8, Option<u8>)>().prop_map(|(a, b)| PlainEnum::Struct { a, b }),
    ]
}

fn tagged() -> impl Strategy<Value = TaggedEnum> {
    prop_oneof![
        any::<u8>().prop_map(|digits| TaggedEnum::Card { digits }),
        "[a-z]".prop_map(|iban| TaggedEnum::Bank { iban }),
        Just(TaggedEnum::Cash {}),
    ]
}

fn untagged() -> impl Strategy<Value = UntaggedEnum> {
    prop_oneof![
        any::<u8>().prop_map(UntaggedEnum::Number),
        any::<(u8, u8)>().prop_map(|(x, y)| UntaggedEnum::Point { x, y }),
        "[a-z]".prop_map(|name| UntaggedEnum::Named { name }),
    ]
}

fn flattened() -> impl Strategy<Value = Flattened> {
    let adjacent = option::of(any::<u8>()).prop_map(|level| {
        Atomic(level.map_or(AdjacentEnum::Empty, |level| AdjacentEnum::Full { level }))
    });
    (option::of(plain()), adjacent, btree_map("[a.]", plain(), 0..3))
        .prop_map(|(maybe, adjacent, by_name)| Flattened { maybe, adjacent, by_name })
}

fn tree(depth: u32) -> BoxedStrategy<Tree> {
    let below = if depth == 0 {
        Just((None, BTreeMap::new())).boxed()
    } else {
        let inner = tree(depth - 1);
        (option::of(inner.clone().prop_map(Box::new)), btree_map(0..2_u8, inner, 0..3)).boxed()
    };
    let tree = (plain(), tagged(), untagged(), flattened(), below, vec(plain(), 0..2)).prop_map(
        |(plain, tagged, untagged, flattened, (left, children), list)| Tree {
            plain,
            tagged,
            untagged,
            flattened,
            left,
            children,
            list,
        },
    );
    tree.boxed()
}

/// Returns a put, or a patch with a part of `tree`. No patch reaches into a field that another one
/// could remove.
fn write_of(kind: u8, tree: &Tree) -> Operation {
    let patch = Patch::new();
    let patch = match kind {
        0 => patch.put("plain", &tree.plain),
        1 => patch.put("tagged", Atomic(&tree.tagged)),
        2 => patch.put("untagged", Atomic(&tree.untagged)),
        3 => patch.put("left", &tree.left),
        4 => patch.put("children", &tree.children),
        5 => patch.put("children.0", tree),
        6 => patch.remove("children.0").remove("by_name.a"),
        7 => patch.remove("children.1").remove(r"by_name.\."),
        8 => patch.merge(&tree.flattened),
        _ => return whole(tree).unwrap(),
    };
    patch.into_operation().unwrap()
}

fn written(writer: u64, operation: &Operation, read: &Object, conflict: Conflict) -> Object {
    let mut operation = operation.clone();
    if let (Operation::Patch(_), Conflict::Siblings) = (&operation, conflict) {
        let spec = crate::KeyspaceSpec::new(
            crate::KeyspaceLayout::Key,
            crate::KeyspaceKind::merging(conflict),
        );
        spec.prepare_at_node(&mut operation, WallTime(0)).unwrap();
    }
    let dot = Dot { actor: Actor(writer), n: operation.dots_count() };
    let mint = Mint { dot, prev: 0, hlc: Hlc(writer), total: None };
    merge(read, &bind(&operation, &mint, read).unwrap())
}

fn shown(object: &Object, conflict: Conflict) -> Tree {
    decode_document(&object.view(conflict, WallTime(0))).unwrap().unwrap()
}

fn conflict() -> impl Strategy<Value = Conflict> {
    prop_oneof![Just(Conflict::Lww), Just(Conflict::DeleteWins), Just(Conflict::Siblings)]
}

proptest! {
    #[test]
    fn concurrent_puts_and_patches_leave_a_value_of_the_type(
        first in tree(2),
        writes in vec((0..12_u8, tree(1)), 1..5),
        conflict in conflict(),
    ) {
        let read = written(1, &whole(&first).unwrap(), &Object::default(), conflict);
        prop_assert_eq!(&shown(&read, conflict), &first);

        let mut merged = read.clone();
        for (writer, (kind, tree)) in (2..).zip(&writes) {
            merged = merge(&merged, &written(writer, &write_of(*kind, tree), &read, conflict));
        }

        let result = shown(&merged, conflict);
        let mut sources: Vec<&Tree> = writes.iter().map(|(_, tree)| tree).collect();
        sources.push(&first);
        prop_assert!(sources.iter().any(|source| source.plain == result.plain));
        prop_assert!(sources.iter().any(|source| source.tagged == result.tagged));
        prop_assert!(sources.iter().any(|source| source.untagged == result.untagged));
    }

    #[test]
    fn a_patched_field_is_read_as_it_was_written(
        first in tree(2),
        second in tree(2),
        conflict in conflict(),
    ) {
        let read = written(1, &whole(&first).unwrap(), &Object::default(), conflict);
        let patch = Patch::new().put("left", &second.left).put("children", &second.children);
        let patched = written(2, &patch.into_operation().unwrap(), &read, conflict);
        let wanted = Tree { left: second.left, children: second.children, ..first };
        prop_assert_eq!(shown(&patched, conflict), wanted);
    }
}
