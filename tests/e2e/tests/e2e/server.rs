//! A server as seen from outside: by unauthenticated clients, by clients that break the rules, and
//! by other nodes.

mod api;
mod caller;
mod cluster;
mod events;
mod frozen;
mod https;
mod io_threads;
mod limits;
mod meeting;
mod members;
mod refusals;
mod scope;
mod stalls;
mod start;
mod tracing;
mod web;
