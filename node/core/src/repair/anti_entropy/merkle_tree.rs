//! The Merkle tree of a partition, built over the digests of its buckets.
//!
//! Shape: the tree has 1,024 leaves, each made from a bucket's sum and count. Anti-entropy uses the levels with
//! 1, 16, 256 and 1,024 tree nodes; the other layers of the binary tree only connect them. Leaves are not
//! hashed again, because sums of keyed digests are as good as hashes. Inner nodes are BLAKE3 hashes cut to 16
//! bytes. Only the first 64 bits of a hash are sent.
//! `rs_merkle` builds the tree when it is needed; docs/design/repair.md#anti-entropy describes its pitfalls.
//! Invariant: the number of leaves is always the full power of two, so every inner node has two children to
//! hash.

use std::sync::LazyLock;

use rs_merkle::{Hasher, PartialTree};
use shoal_protocol::repair::BUCKETS_COUNT;
use shoal_storage::{BucketDigest, PartitionDigests};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tree {
    /// Hashes of each level, from the root to the leaves.
    levels: [Vec<u64>; LEVELS_COUNT],
}

impl Tree {
    /// Builds the tree of a partition from its digests.
    pub(crate) fn of(digests: &PartitionDigests) -> Self {
        let mut buckets = vec![BucketDigest::default(); usize::from(BUCKETS_COUNT)];
        for (bucket, digest) in &digests.buckets {
            buckets[usize::from(*bucket)] = *digest;
        }
        let leaves: Vec<Hash> = buckets.iter().map(leaf).collect();
        let tree = PartialTree::<Blake3>::from_leaves(&leaves).expect("all leaves are there");
        let level = |layer: usize| tree.layers()[layer].iter().map(|(_, hash)| short(hash)).collect();
        Self { levels: LAYERS.map(level) }
    }

    pub(crate) fn root(&self) -> u64 {
        self.levels[0][0]
    }

    /// Returns the children of some tree nodes of a level, in order; `None` if one of the nodes does not
    /// exist.
    pub(crate) fn children(&self, level: u8, nodes: &[u16]) -> Option<Vec<u64>> {
        let (parents, children) = (self.levels.get(usize::from(level))?, self.levels.get(usize::from(level) + 1)?);
        let fanout = children.len() / parents.len();
        let mut found = Vec::with_capacity(nodes.len() * fanout);
        for node in nodes {
            let first = usize::from(*node) * fanout;
            found.extend_from_slice(children.get(first..first + fanout)?);
        }
        Some(found)
    }
}

/// Returns how many children each node of a level has; `None` for leaves.
pub(crate) fn fanout(level: u8) -> Option<u16> {
    match level {
        0 | 1 => Some(16),
        2 => Some(4),
        _ => None,
    }
}

/// The level of the leaves.
pub(crate) const LEAVES: u8 = 3;

/// Returns the hash that the nodes of a level have in a partition without rows.
pub(crate) fn empty(level: u8) -> u64 {
    short(&EMPTY[LAYERS[usize::from(level)]])
}

/// Hashes of empty subtrees, by their number of layers above the leaves. They save work, because most of a
/// tree is empty unless the partition has many rows.
static EMPTY: LazyLock<[Hash; LAYERS[0] + 1]> = LazyLock::new(|| {
    let mut hash = leaf(&BucketDigest::default());
    std::array::from_fn(|layer| {
        if layer > 0 {
            hash = Blake3::hash(&[hash, hash].concat());
        }
        hash
    })
});

type Hash = [u8; 16];

#[derive(Clone)]
struct Blake3;

impl Hasher for Blake3 {
    type Hash = Hash;

    fn hash(data: &[u8]) -> Hash {
        let mut hash = [0; 16];
        hash.copy_from_slice(&blake3::hash(data).as_bytes()[..16]);
        hash
    }

    fn concat_and_hash(left: &Hash, right: Option<&Hash>) -> Hash {
        // Only the layer above the root lacks a right child, and that layer is never read.
        let Some(right) = right else { return *left };
        let empty = if left == right { EMPTY.iter().position(|empty| empty == left) } else { None };
        match empty.and_then(|layer| EMPTY.get(layer + 1)) {
            Some(empty) => *empty,
            None => Self::hash(&[*left, *right].concat()),
        }
    }
}

/// Returns the hash of a leaf. A bucket without rows gives zeros.
fn leaf(bucket: &BucketDigest) -> Hash {
    bucket.sum.wrapping_add(u128::from(bucket.count).rotate_left(64)).wrapping_mul(FACTOR).to_be_bytes()
}

fn short(hash: &Hash) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *hash;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

const LEVELS_COUNT: usize = 4;
/// The layers of the binary tree that form the levels, from the root to the leaves. Layer 0 has the leaves.
const LAYERS: [usize; LEVELS_COUNT] = [10, 6, 2, 0];
/// Spreads small differences over the bits that are sent. It is 2^128 divided by the golden ratio, made odd.
const FACTOR: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;

    fn tree(buckets: &BTreeMap<u16, (u128, u32)>) -> Tree {
        let buckets = buckets.iter().map(|(bucket, (sum, count))| (*bucket, BucketDigest { sum: *sum, count: *count }));
        Tree::of(&PartitionDigests {
            buckets: buckets.collect(),
            rows_count: 0,
            recomputed: false,
            through: Default::default(),
            at: Default::default(),
        })
    }

    fn descend(a: &Tree, b: &Tree) -> BTreeSet<u16> {
        let mut nodes: Vec<u16> = if a.root() == b.root() { vec![] } else { vec![0] };
        for level in 0..LEAVES {
            let (left, right) = (a.children(level, &nodes).unwrap(), b.children(level, &nodes).unwrap());
            let fanout = fanout(level).unwrap();
            let all = nodes.iter().flat_map(|node| node * fanout..(node + 1) * fanout);
            nodes = all.zip(left.iter().zip(&right)).filter(|(_, (l, r))| l != r).map(|(node, _)| node).collect();
        }
        nodes.into_iter().collect()
    }

    fn buckets() -> impl Strategy<Value = BTreeMap<u16, (u128, u32)>> {
        proptest::collection::btree_map(0..BUCKETS_COUNT, (0..3u128, 1..3u32), 0..40)
    }

    proptest! {
        #[test]
        fn a_merkle_diff_finds_exactly_the_buckets_that_differ(a in buckets(), b in buckets()) {
            let differing: BTreeSet<u16> = (0..BUCKETS_COUNT).filter(|bucket| a.get(bucket) != b.get(bucket)).collect();
            prop_assert_eq!(descend(&tree(&a), &tree(&b)), differing);
        }
    }

    #[test]
    fn levels_have_1_16_256_and_1024_nodes_and_there_are_no_others() {
        let tree = tree(&BTreeMap::from([(5, (1, 1))]));
        assert_eq!(tree.levels.clone().map(|level| level.len()), [1, 16, 256, 1_024]);
        assert_ne!(tree.root(), empty(0));
        assert_eq!(tree.children(0, &[0]).unwrap().len(), 16);
        assert_eq!(tree.children(0, &[1]), None);
        assert_eq!(tree.children(2, &[255]).unwrap(), tree.levels[3][1_020..]);
        assert_eq!(tree.children(3, &[0]), None);
        assert_eq!(tree.children(9, &[0]), None);
    }

    #[test]
    fn empty_subtrees_hash_to_what_their_nodes_would() {
        let whole = tree(&BTreeMap::new());
        assert_eq!(whole.root(), empty(0));
        assert_eq!(whole.levels[3], vec![0; 1_024]);
        let pair = Blake3::hash(&[0; 32]);
        assert_eq!(whole.levels[2][0], short(&Blake3::hash(&[pair, pair].concat())));
    }

    #[test]
    fn rows_that_cannot_be_read_show_in_their_leaf() {
        let [none, one] = [0, 1].map(|count| leaf(&BucketDigest { sum: 7, count }));
        assert_ne!(short(&none), short(&one));
    }
}
