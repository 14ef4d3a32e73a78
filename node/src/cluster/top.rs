//! `shoal top`: the costliest requests of the whole cluster, with the indexes that would help.

use shoal_protocol::diagnostics::ShapeCost;
use shoal_server::json::reports;

use super::status::or_dash;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::log::escaped;
use crate::terminal::output::{Output, note};

/// Print the costliest requests of the last 15 to 30 minutes, and the indexes that would help.
///
/// Requests that differ only in their keys and values are one line. All queries and scans count,
/// each page as one request. Other requests count only if they were slow.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of lines, at most 100.
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    limit: usize,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let mut report = connect.open().await?.costliest_requests().await?;
    report.shapes.truncate(args.limit);
    if out.is_json() {
        return out.document(&reports::costs(&report));
    }
    for name in &report.silent_nodes {
        note(format_args!("warning: {name} has not responded, so its requests are missing"));
    }
    if report.shapes.is_empty() {
        note("no queries and no slow requests in the last 15 minutes");
        return Ok(());
    }

    let head = ["#", "TOTAL", "COUNT", "MAX", "EXAMINED", "RETURNED", "INDEX", "BY", "REQUEST"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend((1..).zip(&report.shapes).map(|(rank, cost)| row(rank, cost)));
    out.table(&rows)?;

    let advised =
        (1..).zip(&report.shapes).filter_map(|(rank, cost)| Some((rank, cost.advice.as_ref()?)));
    for (rank, advice) in advised {
        out.line(format_args!("\nAn index would help #{rank}:\n  {}", escaped(advice)))?;
    }
    Ok(())
}

fn row(rank: usize, ShapeCost { shape, totals, .. }: &ShapeCost) -> Vec<String> {
    let slash = if shape.collection.is_empty() { "" } else { "/" };
    let request = format!(
        "{} {}{slash}{} {}",
        shape.operation, shape.keyspace, shape.collection, shape.query
    );
    let count = match totals.failed_count {
        0 => totals.count.to_string(),
        failed_count => format!("{} ({failed_count} failed)", totals.count),
    };
    vec![
        rank.to_string(),
        duration(totals.time_us),
        count,
        duration(totals.time_us_max),
        totals.examined.to_string(),
        totals.returned.to_string(),
        or_dash(shape.index.as_ref()),
        escaped(&totals.by),
        // Clients choose the names of fields.
        escaped(request.trim_end()),
    ]
}

fn duration(time_us: u64) -> String {
    let ms = time_us as f64 / 1_000.0;
    if ms < 1_000.0 { format!("{ms:.1} ms") } else { format!("{:.1} s", ms / 1_000.0) }
}
