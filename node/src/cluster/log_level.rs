//! `shoal log-level`: shows or changes what running nodes log.

use serde_json::json;
use shoal_protocol::diagnostics::{LogChange, LogView};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, note};

/// Show or change what the nodes log, until they restart.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A level, or a filter such as `info,shoal_core=debug`. The audit log always stays on.
    #[arg(value_parser = filter, group = "change")]
    filter: Option<String>,
    /// Return to the filter with which each node was started.
    #[arg(long, group = "change")]
    reset: bool,
    /// Change only the node with this name.
    #[arg(long, value_name = "NAME", requires = "change")]
    node: Option<String>,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let is_change = args.reset || args.filter.is_some();
    let change = is_change.then(|| LogChange { filter: args.filter, node: args.node.clone() });
    let client = connect.open().await?;
    if let Some(name) = &args.node
        && client.log_filters(None).await?.iter().all(|view| view.name != *name)
    {
        return Err(Failure::usage(format!("no node is called `{name}`; nothing was changed")));
    }

    let mut views = client.log_filters(change).await?;
    views.sort_by(|one, other| one.name.cmp(&other.name));

    for view in views.iter().filter(|view| is_change && !view.has_responded) {
        note(format_args!("warning: {} has not responded, and may keep its filter", view.name));
    }
    if out.is_json() {
        let node = |view: &LogView| json!({ "name": view.name, "responded": view.has_responded, "filter": view.filter });
        return out.document(&views.iter().map(node).collect::<Vec<_>>());
    }
    let mut rows = vec![vec!["NODE".to_owned(), "FILTER".to_owned()]];
    for LogView { name, has_responded, filter, .. } in views {
        let standard = if has_responded { "as at its start" } else { "no response" };
        rows.push(vec![name, filter.unwrap_or_else(|| standard.to_owned())]);
    }
    out.table(&rows)
}

fn filter(text: &str) -> Result<String, String> {
    EnvFilter::try_new(text).map_err(|error| error.to_string())?;
    if text.contains('[') {
        return Err("name only targets and levels, as in `info,shoal_core=debug`".to_owned());
    }

    // The library takes any other word for the name of a module, so a typo would end all logging.
    match text.split(',').find(|part| !part.contains('=') && part.parse::<LevelFilter>().is_err()) {
        Some(word) => {
            Err(format!("`{word}` is not a level; use error, warn, info, debug or trace"))
        }
        None => Ok(text.to_owned()),
    }
}
