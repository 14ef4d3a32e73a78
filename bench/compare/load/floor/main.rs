//! `floor`: one node of the bare replicated store that `lib.rs` describes.

use std::net::SocketAddr;
use std::path::PathBuf;

use bare_store::log::Log;
use bare_store::{Outcome, node};
use clap::Parser;
use tokio::task::LocalSet;

/// Runs one of three nodes.
#[derive(Parser)]
struct Options {
    #[arg(long)]
    listen: SocketAddr,
    /// The node that a get reads, too.
    #[arg(long)]
    next: SocketAddr,
    /// The third node.
    #[arg(long)]
    previous: SocketAddr,
    /// The file of the write-ahead log. It is overwritten.
    #[arg(long)]
    log: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let options = Options::parse();
    let log = Log::create(&options.log)?;
    let node = node::run(options.listen, [options.next, options.previous], log);
    LocalSet::new().run_until(node).await
}
