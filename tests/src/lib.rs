//! The simulated world, checkers and tools.

pub mod chaos;
pub mod conditional;
pub mod days;
pub mod oracle;
pub mod programs;
pub mod replay;
pub mod requests;
pub mod sim;
