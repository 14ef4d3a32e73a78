//! Tools for tests and benchmarks with real sockets, files and processes.

pub mod chaos;
pub mod programs;
pub mod requests;
pub mod stepped;
