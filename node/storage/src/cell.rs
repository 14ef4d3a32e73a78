//! Cells: a node's data is divided among several stores.
//!
//! Shape: a node has S stores; S is fixed when its data directory is created. Partition p is in
//! store p mod S. The first is the *home* store: it also keeps what belongs to the node as a whole.
//! Source: docs/design/storage.md#cells.

use std::fmt;

use shoal_protocol::id::Partition;

/// Number of a cell, and of its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CellId(pub u8);

impl CellId {
    /// The home cell. It also keeps the node's own blobs, and its incarnation is the node's
    /// incarnation.
    pub const HOME: Self = Self(0);

    #[must_use]
    pub const fn is_home(self) -> bool {
        self.0 == Self::HOME.0
    }
}

/// A cell and the number of cells of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CellPlace {
    pub cell: CellId,
    /// Number of cells of the node.
    pub count: u8,
}

impl CellPlace {
    /// The cell of a node that has only one.
    pub const ALONE: Self = Self { cell: CellId::HOME, count: 1 };

    /// Returns all cells of a node with `count` cells, the home cell first.
    pub fn all(count: u8) -> impl Iterator<Item = Self> {
        (0..count).map(move |index| Self { cell: CellId(index), count })
    }

    /// Returns the cell that a partition belongs to, on a node with `count` cells.
    #[must_use]
    pub fn of(partition: Partition, count: u8) -> CellId {
        let index = partition.index % u16::from(count.max(1));
        CellId(u8::try_from(index).unwrap_or_default())
    }
}

impl fmt::Display for CellPlace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.cell.0, self.count)
    }
}

/// Most stores of a node. Guess: no disk gains from more simultaneous syncs.
pub const CELLS_COUNT_MAX: u8 = 16;
