//! Runs a node: starts and stops it, accepts its connections and drives its event loops.
//!
//! Begin with `loops::assembly`, which puts the parts together, and `event_loop`.

pub(crate) mod acceptor;
pub(crate) mod event_loop;
mod loop_metrics;
pub(crate) mod loops;
pub(crate) mod mail;
pub(crate) mod renewal;
pub(crate) mod server;
pub(crate) mod shared_node;
pub(crate) mod sockets;
