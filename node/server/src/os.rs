//! The operating system: files, storage threads, clocks, and the resource limits of the process.

pub mod bounded;
pub mod clock;
pub mod disk;
pub(crate) mod memory;
pub(crate) mod open_files;
pub mod private_files;
mod readers;
pub mod storage_threads;
