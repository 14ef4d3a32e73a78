//! `shoal repair rate`: shows or overrides the rate limit of anti-entropy and transfers.
//!
//! Source: docs/design/repair.md#the-rate-limit.

use indicatif::HumanBytes;
use serde_json::json;
use shoal_protocol::healing::{RateOverride, RepairView};
use shoal_server::json::reports;

use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Bytes per second for each node, such as `500MiB` or `20MB`.
    #[arg(value_parser = parse_rate)]
    rate: Option<u64>,
    /// Objects per second for each node. Without it, each node's setting applies.
    #[arg(long, value_name = "COUNT", requires = "rate")]
    objects: Option<u64>,
    /// Return to the settings of each node.
    #[arg(long, conflicts_with_all = ["rate", "objects"])]
    reset: bool,
}

pub(super) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let client = connect.open().await?;
    if args.reset || args.rate.is_some() {
        let set = client
            .set_repair_rate(RateOverride { bytes_per_s: args.rate, objects_per_s: args.objects })
            .await;
        set.map_err(|error| match Failure::from(error) {
            failure if failure.code() == "unknown" => {
                failure.hint("`shoal repair rate` shows whether the change was made")
            }
            failure => failure,
        })?;
    }

    let mut views = client.repair().await?;
    views.sort_by(|one, other| one.name.cmp(&other.name));
    if out.is_json() {
        let node = |view: &RepairView| {
            json!({
                "name": view.name,
                "rate": view.report.as_ref().map(reports::rate),
            })
        };
        return out.document(&views.iter().map(node).collect::<Vec<_>>());
    }
    let head = ["NODE", "BYTES", "OBJECTS"].map(str::to_owned).to_vec();
    out.table(&std::iter::once(head).chain(views.iter().map(row)).collect::<Vec<_>>())
}

fn row(view: &RepairView) -> Vec<String> {
    let Some(report) = &view.report else {
        return vec![view.name.clone(), "no response".to_owned()];
    };
    let origin = |set: Option<u64>| if set.is_some() { "override" } else { "setting" };
    vec![
        view.name.clone(),
        format!(
            "{}/s ({})",
            HumanBytes(report.rate.bytes),
            origin(report.rate_override.bytes_per_s)
        ),
        format!("{}/s ({})", report.rate.keys, origin(report.rate_override.objects_per_s)),
    ]
}

fn parse_rate(text: &str) -> Result<u64, &'static str> {
    parse_bytes(text.strip_suffix("/s").unwrap_or(text))
}

pub(super) fn parse_bytes(text: &str) -> Result<u64, &'static str> {
    let (number, unit) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let factor = UNITS.iter().find(|(name, _)| *name == unit.trim_start());
    let bytes = factor.and_then(|(_, factor)| number.parse::<u64>().ok()?.checked_mul(*factor));
    bytes.ok_or(
        "expected a whole number of bytes, KiB, MiB, GiB, TiB, KB, MB, GB or TB, such as `500MiB`",
    )
}

const UNITS: [(&str, u64); 9] = [
    ("", 1),
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("KB", 1_000),
    ("MB", 1_000_000),
    ("GB", 1_000_000_000),
    ("TB", 1_000_000_000_000),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_in_bytes_and_never_in_bits() {
        assert_eq!(
            ["2048", "3MiB", "2 GB/s"].map(parse_rate),
            [Ok(2_048), Ok(3 << 20), Ok(2_000_000_000)]
        );
        assert!(
            ["", "MiB", "10Mb", "-1", "1.5GiB", "99999999999999GiB"]
                .iter()
                .all(|text| parse_rate(text).is_err())
        );
    }
}
