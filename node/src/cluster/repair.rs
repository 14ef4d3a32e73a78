//! `shoal repair status`: shows the repair of replicas, node by node.
//!
//! It reports five things: how long ago each partition was last equal on two of its holders
//! (*anti-entropy*); which writes a node still has to deliver (*pending handoffs*: hints, and
//! writes that another node missed); which writes were missing on a node, and which mechanism found
//! them (*repaired*); which partitions a node receives (*progress*); which exchanges fail, and why.

use indicatif::HumanBytes;
use shoal_protocol::healing::{
    Amount, ExchangeStatus, FailingRepair, HandoffBacklog, RepairCause, RepairReport, RepairView,
};
use shoal_server::json::reports::{self, Names};

use super::rate;
use super::transfer::line;
use crate::connection::Connect;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, plural, plural_as};
use crate::terminal::progress::span;

/// Show the repair of replicas.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Print when partitions were last checked by anti-entropy, which hinted handoffs are pending,
    /// what was repaired, and which data is moving.
    Status(Args),
    /// Print the rate limit of anti-entropy and transfers, or override it on all nodes.
    ///
    /// An override applies to running transfers and to nodes that join later. It lasts until
    /// `--reset`.
    Rate(rate::Args),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print every partition that two nodes share, and when both copies were last equal.
    #[arg(long)]
    partitions: bool,
}

pub(crate) async fn run(
    command: Command,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    match command {
        Command::Status(args) => status(args, connect, out).await,
        Command::Rate(args) => rate::run(args, connect, out).await,
    }
}

async fn status(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let mut views = connect.open().await?.repair().await?;
    views.sort_by(|one, other| one.name.cmp(&other.name));
    let names = Names::of(&views);

    if out.is_json() {
        return out.document(&reports::repair(&views, args.partitions));
    }
    if args.partitions {
        return out.table(&partitions_table(&views, &names));
    }

    out.table(&nodes_table(&views))?;
    let failing = failing_table(&views, &names);
    if failing.len() > 1 {
        out.line("")?;
        out.table(&failing)?;
    }

    let pending = handoff_table(&views, &names);
    out.line("")?;
    if pending.len() > 1 {
        out.table(&pending)?
    } else {
        out.line(nothing_pending(&views))?
    }

    out.line("")?;
    out.table(&repaired_table(&views))?;

    let receiving = reports(&views).filter(|(_, report)| report.progress.left > 0);
    let lines: Vec<String> = receiving
        .map(|(name, report)| format!("{name}: {}", line(&report.progress, out.is_terminal())))
        .collect();
    if !lines.is_empty() {
        out.line("")?;
    }
    lines.iter().try_for_each(|line| out.line(line))
}

/// Formats the line for the case that no node reports pending handoffs; it says so if nodes did not
/// respond. Operators take "No pending handoffs" to mean that no write is missing, so it is
/// withheld while one may be.
fn nothing_pending(views: &[RepairView]) -> String {
    let silent: Vec<&str> =
        views.iter().filter(|view| view.report.is_none()).map(|view| view.name.as_str()).collect();
    let unsettled: u64 = reports(views).map(|(_, report)| report.unsettled_count).sum();
    match (unsettled, &silent[..]) {
        (0, []) if reports(views).any(|(_, report)| !report.failing.is_empty()) => {
            "Replicas may lack writes, because exchanges fail. If that lasts, see docs/runbooks/stalled-repair.md."
                .to_owned()
        }
        (0, []) if reports(views).any(|(_, report)| report.progress.is_transfer) => {
            "Replicas may lack writes until the partitions below are done.".to_owned()
        }
        (0, []) => "No pending handoffs.".to_owned(),
        (0, silent) => format!("It is unknown whether handoffs are pending: no response from {}.", silent.join(", ")),
        (writes, _) => {
            let wait = plural_as(writes, "write waits", "writes wait");
            format!("It is unknown whether handoffs are pending: {wait} for a replica. Try again in a few seconds.")
        }
    }
}

/// Returns the reports of the nodes that responded.
fn reports(views: &[RepairView]) -> impl Iterator<Item = (&str, &RepairReport)> {
    views.iter().filter_map(|view| Some((view.name.as_str(), view.report.as_ref()?)))
}

fn nodes_table(views: &[RepairView]) -> Vec<Vec<String>> {
    let head = ["NODE", "REPLICA PAIRS CHECKED", "OLDEST CHECK", "DAMAGED ROWS"];
    let row = |view: &RepairView| {
        let Some(report) = &view.report else {
            return vec![view.name.clone(), "no response".to_owned()];
        };
        let clean = report.anti_entropy.iter().filter_map(|exchange| exchange.clean_s);
        vec![
            view.name.clone(),
            format!("{} of {}", clean.clone().count(), report.anti_entropy.len()),
            clean.max().map_or_else(|| "-".to_owned(), span),
            report.damaged_rows.to_string(),
        ]
    };
    with_head(&head, views.iter().map(row))
}

fn failing_table(views: &[RepairView], names: &Names) -> Vec<Vec<String>> {
    let row = |name: &str, failing: &FailingRepair| {
        let (first, others) = failing.partitions.split_first()?;
        let more =
            if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let state = format!(
            "{} for {}",
            if failing.is_stalled { "stalled" } else { "retrying" },
            span(failing.for_s)
        );
        Some(vec![
            name.to_owned(),
            names.name(failing.peer),
            format!("{}{more}", first.index),
            state,
            failing.cause.clone(),
        ])
    };
    let rows = reports(views)
        .flat_map(|(name, report)| report.failing.iter().filter_map(move |one| row(name, one)));
    with_head(&["FAILING ON", "WITH", "PARTITION", "STATE", "CAUSE"], rows)
}

fn handoff_table(views: &[RepairView], names: &Names) -> Vec<Vec<String>> {
    let row = |by: &str, pending: &HandoffBacklog| {
        let HandoffBacklog { target, hints, hints_oldest_s, partitions } = pending;
        let oldest = if hints.keys > 0 { span(*hints_oldest_s) } else { "-".to_owned() };
        let missed = match partitions.len() {
            0 => "-".to_owned(),
            count => format!("in {}", plural(count, "partition")),
        };
        vec![names.name(*target), by.to_owned(), missed, counted(*hints), oldest]
    };
    let rows = reports(views).flat_map(|(by, report)| {
        report.pending_handoffs.iter().map(move |pending| row(by, pending))
    });
    with_head(&["HANDOFF TO", "BY", "PENDING", "HINTS", "OLDEST HINT"], rows)
}

fn repaired_table(views: &[RepairView]) -> Vec<Vec<String>> {
    let head = [
        "REPAIRED ON",
        "READ REPAIR",
        "HINTED HANDOFF",
        "ANTI-ENTROPY",
        "TRANSFER",
        "DAMAGE REPAIR",
    ];
    let row = |(name, report): (&str, &RepairReport)| {
        let amount = |wanted| {
            report.repaired.iter().find(|(cause, _)| *cause == wanted).map(|(_, amount)| *amount)
        };
        let cells = CAUSES.map(|cause| counted(amount(cause).unwrap_or_default()));
        std::iter::once(name.to_owned()).chain(cells).collect()
    };
    with_head(&head, reports(views).map(row))
}

fn partitions_table(views: &[RepairView], names: &Names) -> Vec<Vec<String>> {
    let row = |name: &str, exchange: &ExchangeStatus| {
        let ExchangeStatus { partition, peer, clean_s, held_s } = exchange;
        let clean = clean_s.map_or_else(
            || format!("not in {}", span(*held_s)),
            |ago| format!("{} ago", span(ago)),
        );
        vec![
            name.to_owned(),
            names.name(*peer),
            partition.class.to_string(),
            partition.index.to_string(),
            clean,
        ]
    };
    let rows = reports(views)
        .flat_map(|(name, report)| report.anti_entropy.iter().map(move |one| row(name, one)));
    with_head(&["NODE", "WITH", "REPLICATION CLASS", "PARTITION", "LAST EQUAL"], rows)
}

fn with_head(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Vec<Vec<String>> {
    std::iter::once(head.iter().map(|&word| word.to_owned()).collect()).chain(rows).collect()
}

fn counted(amount: Amount) -> String {
    if amount == Amount::default() {
        "0".to_owned()
    } else {
        format!("{} ({})", amount.keys, HumanBytes(amount.bytes))
    }
}

/// The causes in the order of the table's columns.
const CAUSES: [RepairCause; 5] = [
    RepairCause::ReadRepair,
    RepairCause::Handoff,
    RepairCause::AntiEntropy,
    RepairCause::Transfer,
    RepairCause::Heal,
];

#[cfg(test)]
mod tests {
    use shoal_protocol::id::{NodeId, Partition, ReplicationClass};

    use super::*;

    #[test]
    fn partitions_that_were_never_equal_and_silent_nodes_are_marked() {
        let partition = Partition { class: ReplicationClass::new(3, 0, 2), index: 7 };
        let one = |clean_s| ExchangeStatus { partition, peer: NodeId(2), clean_s, held_s: 40 };
        let report =
            RepairReport { anti_entropy: vec![one(Some(5)), one(None)], ..RepairReport::default() };
        let view =
            |n, name: &str, report| RepairView { node: NodeId(n), name: name.into(), report };
        let views = [view(1, "a", Some(report)), view(2, "b", None)];
        let names = Names::of(&views);
        assert_eq!(
            nodes_table(&views)[1..],
            [vec!["a", "1 of 2", "5 s", "0"], vec!["b", "no response"]]
        );
        let table = partitions_table(&views, &names);
        assert_eq!(table[1], ["a", "b", "n=3 r=majority w=2", "7", "5 s ago"]);
        assert_eq!(table[2][4], "not in 40 s");
        assert_eq!(handoff_table(&views, &names).len(), 1);
        assert_eq!(reports::repair(&views, false)[1]["responded"], false);
        for is_listed in [false, true] {
            let document = reports::repair(&views, is_listed);
            assert_eq!(document[0]["report"]["anti_entropy"]["partitions"].is_array(), is_listed);
        }
    }

    #[test]
    fn the_status_gives_no_all_clear_while_an_exchange_fails() {
        let partitions =
            [7, 9].map(|index| Partition { class: ReplicationClass::new(3, 0, 2), index }).into();
        let failing = FailingRepair {
            peer: NodeId(2),
            partitions,
            cause: "why".into(),
            for_s: 180,
            is_stalled: true,
        };
        let view = |n, name: &str, failing| RepairView {
            node: NodeId(n),
            name: name.into(),
            report: Some(RepairReport { failing, ..RepairReport::default() }),
        };
        let views = [view(1, "a", vec![failing]), view(2, "b", Vec::new())];
        assert_eq!(
            failing_table(&views, &Names::of(&views))[1],
            ["a", "b", "7 and 1 more", "stalled for 3 min", "why"]
        );
        assert!(nothing_pending(&views).starts_with("Replicas may lack writes"));
        assert_eq!(nothing_pending(&views[1..]), "No pending handoffs.");
    }
}
