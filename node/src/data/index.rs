//! `shoal index`: creates, lists and drops secondary indexes.

use std::time::Duration;

use indicatif::HumanBytes;
use serde_json::json;
use shoal_client::{FieldPath, IndexInfo, IndexSpec, Keyspace};
use shoal_protocol::address::{KeyspaceName, encode_part};
use shoal_server::json::reports::IndexDocument;
use tokio::time::sleep;

use super::rows::{ScanAddress, scope};
use crate::cluster::keyspace::name;
use crate::connection::Connect;
use crate::terminal::failure::{Failure, NOT_FOUND};
use crate::terminal::output::{Output, note};
use crate::terminal::progress;

/// Create, list or drop secondary indexes.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Create an index of up to 4 fields. Nodes build it while they serve; a keyspace can have 8.
    Create(IndexArgs),
    /// List the indexes of a keyspace, with their progress and their size on all nodes.
    List {
        /// Name of the keyspace.
        #[arg(value_parser = name)]
        keyspace: KeyspaceName,
    },
    /// Drop an index. The documents stay.
    Drop {
        /// Name of the keyspace.
        #[arg(value_parser = name)]
        keyspace: KeyspaceName,
        /// Name of the index.
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct IndexArgs {
    /// A collection with those below it, or all collections of a keyspace.
    #[arg(value_name = "KEYSPACE[/COLLECTION]", value_parser = scope)]
    scope: ScanAddress,
    /// The field, such as `due` or `customer.city`. Or several, as in `done,due`: those that
    /// queries test for equality, then the one that they sort by.
    #[arg(value_name = "PATH[,PATH...]", value_parser = FieldPath::parse_list)]
    paths: PathList,
    /// Name of the index: 1 to 64 of A-Z a-z 0-9 _ - . [default: from the collection and the
    /// fields].
    #[arg(long)]
    name: Option<String>,
    /// Serve queries of the whole keyspace, instead of those of single collections.
    #[arg(long)]
    across: bool,
    /// Wait until all nodes that respond have built the index. Interrupting this does not stop
    /// them.
    #[arg(long)]
    wait: bool,
}

/// The paths in one argument. Clap would take a plain `Vec` for several arguments.
pub(crate) type PathList = Vec<FieldPath>;

/// Warns of a list such as `a, b`. Names are literal, so its second field is not `b`.
pub(crate) fn note_spaces(paths: &[FieldPath]) {
    for path in paths.iter().filter(|path| path.to_string().starts_with(' ')) {
        note(format_args!(
            "note: the field `{path}` begins with a space; separate fields by commas alone"
        ));
    }
}

pub(crate) async fn run(
    command: Command,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    let client = connect.open().await?;
    match command {
        Command::Create(IndexArgs { scope, paths, name, across, wait }) => {
            let keyspace = client.keyspace(&scope.keyspace).await?;
            note_spaces(&paths);
            let spec = IndexSpec {
                collection: scope.collection.unwrap_or_default().into(),
                paths,
                across,
            };
            if spec.collection.contains(&b'*') {
                note(
                    "note: `*` is not a wildcard here; an index of `app/user` also covers `app/user:ada`",
                );
            }
            let created =
                keyspace.create_index(&name.unwrap_or_else(|| default_name(&spec)), spec).await?;
            print(&[if wait { built(&keyspace, created).await? } else { created }], out)
        }
        Command::List { keyspace } => {
            print(&client.keyspace(keyspace.as_str()).await?.indexes().await?, out)
        }
        Command::Drop { keyspace, name } => {
            client.keyspace(keyspace.as_str()).await?.drop_index(&name).await?;
            if out.is_json() { out.document(&json!({ "dropped": name })) } else { Ok(()) }
        }
    }
}

/// Returns a valid name that differs between definitions, so that the command in `needs_index`
/// works as it is. The Python client makes the same names.
fn default_name(spec: &IndexSpec) -> String {
    let across = if spec.across { "-across" } else { "" };
    let paths = spec.paths.iter().map(ToString::to_string).collect::<Vec<_>>().join("-");
    let name = match String::from_utf8_lossy(&spec.collection) {
        collection if collection.is_empty() => format!("{paths}{across}"),
        collection => format!("{collection}-{paths}{across}"),
    };
    let valid: String = name
        .chars()
        .filter(|c| c.is_ascii_alphanumeric() || "_-.".contains(*c))
        .take(NAME_CHARS)
        .collect();

    // If characters were dropped, a checksum keeps different definitions apart.
    let mut checksum = flate2::Crc::new();
    checksum.update(&[&spec.collection[..], name.as_bytes()].concat());
    if valid == name { name } else { format!("{valid}_{:08x}", checksum.sum()) }
}

/// Waits until an index is ready, and shows its progress.
async fn built(keyspace: &Keyspace, mut info: IndexInfo) -> Result<IndexInfo, Failure> {
    let bar = progress::message();
    let name = info.index.name.clone();
    let mut pause = PAUSE_FIRST;
    let mut noted_tenths = 0;
    while !info.is_ready() {
        let line = format!("building {name}: {} %", info.percent());

        // Without a terminal, print a line for each tenth of the work.
        if bar.is_hidden()
            && std::mem::replace(&mut noted_tenths, info.percent() / 10) != noted_tenths
        {
            note(&line);
        }
        bar.set_message(line);
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE_LONGEST);

        let found =
            keyspace.indexes().await?.into_iter().find(|listed| listed.index.id == info.index.id);
        info = found.ok_or_else(|| Failure::new(NOT_FOUND, format!("index {name} was dropped")))?;
    }
    bar.finish_and_clear();
    Ok(info)
}

fn print(indexes: &[IndexInfo], out: &mut Output) -> Result<(), Failure> {
    for node in
        indexes.iter().take(1).flat_map(|info| &info.nodes).filter(|node| node.progress.is_none())
    {
        note(format_args!(
            "note: {} did not respond; it builds its indexes when it is back",
            node.name
        ));
    }
    if out.is_json() {
        return indexes.iter().try_for_each(|info| out.document(&IndexDocument::from(info)));
    }

    let mut table = vec![
        ["NAME", "COLLECTION", "PATHS", "STATE", "ENTRIES", "SIZE"].map(str::to_owned).to_vec(),
    ];
    for info in indexes {
        let IndexSpec { collection, paths, across } = &info.index.spec;
        let collection =
            if collection.is_empty() { "*".to_owned() } else { encode_part(collection) };
        table.push(vec![
            info.index.name.clone(),
            collection + if *across { ", across" } else { "" },
            FieldPath::join(paths),
            if info.is_ready() {
                "ready".to_owned()
            } else {
                format!("building, {} %", info.percent())
            },
            info.entries().to_string(),
            HumanBytes(info.bytes()).to_string(),
        ]);
    }
    out.table(&table)
}

/// With the suffix, a name has at most 64 characters.
const NAME_CHARS: usize = 55;
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_LONGEST: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_with_other_letters_get_valid_and_different_names() {
        let name = |path: &str| {
            default_name(&IndexSpec {
                collection: "c".into(),
                paths: FieldPath::parse_list(path).unwrap(),
                across: false,
            })
        };
        assert_eq!(name("a.b,d"), "c-a.b-d");
        assert!(name("名").is_ascii() && name("名") != name("姓"));
        assert_eq!(name(&"x".repeat(200)).len(), 64);
    }

    #[test]
    fn a_default_name_is_that_of_the_python_client() {
        let spec = IndexSpec {
            collection: "a/b".into(),
            paths: vec!["名".parse().unwrap()],
            across: false,
        };
        assert_eq!(default_name(&spec), "ab-_35d9293c");
    }
}
