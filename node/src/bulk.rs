//! Commands for whole keyspaces: import, export, backup and restore.

pub(crate) mod backup;
pub(crate) mod export;
pub(crate) mod import;
pub(crate) mod whole_scan;
