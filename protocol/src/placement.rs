//! The layer that says where data is stored: layouts, regions, the settings of keyspaces, and the
//! stores that acknowledge writes.

pub(crate) mod acks;
pub(crate) mod keyspace;
pub mod layout;
pub mod region;
