//! Commands that read, write and watch keys.

pub(crate) mod clear;
pub(crate) mod conditional;
pub(crate) mod keys;
pub(crate) mod lock;
pub(crate) mod ls;
pub(crate) mod target;
pub(crate) mod typed;
pub(crate) mod watch;
