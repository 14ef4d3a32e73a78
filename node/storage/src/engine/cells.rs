//! The stores of a node: where they are, how many there are, and how all except the home store are
//! created.
//!
//! Shape: the home store is in the data directory itself, store K > 0 in its subdirectory `cell-K`.
//! The number of stores is fixed when they are created, and every meta file contains it.
//! Invariant: `Engine::open` creates the home store last. Its meta file proves that all stores were
//! created: if one is missing later, that is damage. Without it, none of the stores is in use.

use shoal_protocol::id::Actor;

use super::disk::Disk;
use super::open::{
    META_FILE, OpenError, OpenOptions, ROWS_FILE, check_unused, clear_temporary, clear_unfinished,
    damaged, exists, in_file, make, open_meta, remove_if_there,
};
use super::set_aside;
use crate::cell::{CELLS_COUNT_MAX, CellId, CellPlace};

/// Returns directory and options of each store of the node with home store `home`, the home store
/// first. There are as many as were created before, otherwise `count`, otherwise as many as were
/// set aside, or one. Creates the other stores if
/// there is no home store yet. `incarnation` draws an incarnation for each store.
///
/// # Errors
/// `OtherCells` if the stores were created with another number than `count`; otherwise see
/// `OpenError`.
///
/// # Panics
/// If `count` is 0 or above `CELLS_COUNT_MAX`.
pub fn prepare<D: Disk>(
    home: &D,
    options: &OpenOptions,
    count: Option<u8>,
    mut incarnation: impl FnMut() -> Actor,
) -> Result<Vec<(D, OpenOptions)>, OpenError> {
    assert!(count.is_none_or(|count| (1..=CELLS_COUNT_MAX).contains(&count)), "{count:?} stores");
    let earlier = set_aside::finish(home).map_err(|error| OpenError::Disk(error.into()))?;
    let made = count_made(home, options)?;
    if let (Some(found), Some(count)) = (made, count)
        && found != count
    {
        let place = |count: u8| CellPlace { cell: CellId::HOME, count };
        return Err(OpenError::OtherCells { found: place(found), expected: place(count) });
    }
    let mut cells = Vec::new();
    for place in CellPlace::all(made.or(count).or(earlier).unwrap_or(1)) {
        let disk = if place.cell.is_home() { home.clone() } else { directory(home, place.cell)? };
        cells.push((disk, OpenOptions { place, incarnation: incarnation(), ..*options }));
    }
    if made.is_none() {
        check_none_in_use(home, options)?;
        cells.iter().skip(1).try_for_each(|(disk, options)| recreate(disk, options))?;
    }
    Ok(cells)
}

/// Returns the directory of a store other than the home store, and creates it if necessary.
///
/// # Errors
/// The disk failed.
pub fn directory<D: Disk>(home: &D, cell: CellId) -> Result<D, OpenError> {
    home.directory(&directory_name(cell)).map_err(|error| OpenError::Disk(error.into()))
}

/// Returns the number of stores, if the home store exists.
fn count_made<D: Disk>(home: &D, options: &OpenOptions) -> Result<Option<u8>, OpenError> {
    if !exists(home, META_FILE)? {
        return Ok(None);
    }
    let meta = open_meta(home, options.cache_bytes)?;
    let identity = in_file(META_FILE, || meta.read())?.identity;
    if identity.format != super::open::FORMAT {
        return Err(OpenError::OtherFormat { found: identity.format });
    }
    let is_bounded = (1..=CELLS_COUNT_MAX).contains(&identity.place.count);
    if !is_bounded {
        return Err(damaged(META_FILE, &format!("invalid store number {}", identity.place)));
    }
    Ok(Some(identity.place.count))
}

/// Without a home store, the other stores can only be left from an interrupted creation, and must
/// be empty.
fn check_none_in_use<D: Disk>(home: &D, options: &OpenOptions) -> Result<(), OpenError> {
    for place in CellPlace::all(CELLS_COUNT_MAX).skip(1) {
        let has = |file: &str| exists(home, &format!("{}/{file}", directory_name(place.cell)));
        if has(ROWS_FILE)? || has(META_FILE)? {
            check_unused(&directory(home, place.cell)?, options)?;
        }
    }
    Ok(())
}

/// Creates a store, replacing one that was never used.
fn recreate<D: Disk>(disk: &D, options: &OpenOptions) -> Result<(), OpenError> {
    clear_temporary(disk)?;
    remove_if_there(disk, META_FILE)?;
    clear_unfinished(disk, options)?;
    make(disk, options)
}

/// Returns the name of a store's directory within the home store's.
#[must_use]
pub fn directory_name(cell: CellId) -> String {
    format!("cell-{}", cell.0)
}

/// Returns the path of a store's file, relative to the data directory.
#[must_use]
pub fn path_of(cell: CellId, name: &str) -> String {
    if cell.is_home() { name.into() } else { format!("{}/{name}", directory_name(cell)) }
}
