//! `shoal drain`: prepares a node for a pause. It remains an owner of its data; a restart ends the drain.

use std::time::Duration;

use serde_json::json;
use shoal_protocol::member::Presence;

use super::layout;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Name or id of the node.
    node: String,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    let node = layout::find(&client, &args.node).await?;
    loop {
        let status = client.drain(node).await?;
        let member = status.members.iter().find(|member| member.endpoint.node == node);
        if member.is_some_and(|member| member.presence == Presence::Parted) {
            break;
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    if out.is_json() {
        return out.document(&json!({ "node": node.to_string(), "may_be_stopped": true }));
    }
    out.line(format_args!("{} can be stopped now; it takes requests again after a restart", args.node))
}

/// Interval between checks whether the node is ready.
const LOOK_AGAIN: Duration = Duration::from_millis(250);
