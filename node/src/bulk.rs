//! Commands for whole keyspaces: import, export, backup and restore.

pub(crate) mod backup;
mod csv_cells;
mod durable;
pub(crate) mod export;
pub(crate) mod import;
mod jobs;
pub(crate) mod whole_scan;
