//! The layer of data that merges: causal contexts, and the object that is stored under each key.

pub mod causality;
pub mod object;
