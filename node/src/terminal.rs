//! What all commands share with their terminal: output, errors, progress bars, signals and the
//! environment.

pub(crate) mod build;
pub(crate) mod environment;
pub(crate) mod failure;
mod json;
pub(crate) mod log;
pub(crate) mod output;
pub(crate) mod paths;
pub(crate) mod progress;
pub(crate) mod queued;
pub(crate) mod replacement;
pub(crate) mod signals;
mod table;
pub(crate) mod value;
