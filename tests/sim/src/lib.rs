//! The simulated world, checkers and tools.

pub mod cluster;
pub mod conditional;
pub mod days;
pub mod oracle;
pub mod replay;
pub mod storage;
pub mod walks;
