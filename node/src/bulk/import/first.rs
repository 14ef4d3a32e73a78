//! `shoal import --create`: the first import into a keyspace, as a bulk load.
//!
//! 1. The whole input is sorted by key.
//! 2. The keys that have one line are loaded in batches, on several threads.
//! 3. An ordinary import of the same input writes the other lines, in their order, and reports the
//!    invalid ones.
//!
//! Invariant: an import that continues sorts again, and so gets the same batches.
//! Source: docs/design/backups.md#bulk-loads.

use std::mem::take;
use std::path::{Path, PathBuf};

use shoal_protocol::time::WallTime;
use shoal_server::json::record::JsonRecord;

use super::batches::{Batches, Importer, LineBatch};
use super::chunk::is_further_type;
use super::input::CheckedInput;
use super::lines::{LineSet, Lines};
use super::sorting::{KeyedLine, Sorter};
use super::survey::InputSurvey;
use super::{Args, BATCH_BYTES, LineCounts};
use crate::bulk::durable::remove_progress;
use crate::bulk::jobs;
use crate::terminal::failure::Failure;
use crate::terminal::output::note;
use crate::terminal::progress;

/// Returns the directory with the progress of the load whose ordinary import has this ledger.
pub(super) fn progress_dir(ledger: &Path) -> PathBuf {
    ledger.with_extension("load")
}

/// Runs or continues the import. If this run has created the keyspace, `began_at` is a moment
/// before that.
pub(super) async fn run(
    args: &Args,
    importer: &Importer,
    input: &CheckedInput,
    ledger: &Path,
    began_at: Option<WallTime>,
) -> Result<LineCounts, Failure> {
    let directory = progress_dir(ledger);
    let mut batches = Batches::open(importer.clone(), directory.clone(), jobs::default_count())?;
    if let Some(began_at) = began_at {
        batches.note_created(began_at)?;
    } else {
        note("note: continuing the interrupted import");
    }

    let sorted = sort(args, importer, input, &directory)?;
    batches.bar = progress::bytes(Some(input.length));
    let loaded = load_single_lines(sorted.lines, &mut batches).await?;
    let mut counts = batches.finish().await?;

    let mut import = importer.open(ledger)?;
    if loaded.len() < sorted.lines_count {
        import.loaded = loaded;
        import.bar = progress::bytes(Some(input.length)).with_message("remaining lines");
        counts = counts.and(import.run(input.lines(args)?).await?);
    }

    remove_progress(&directory)?;
    import.finish()?;
    sorted.survey.print_notes();
    Ok(LineCounts { lines: sorted.last_number, ..counts })
}

/// The valid lines of the input, and what else reading it has shown.
struct SortedInput {
    lines: Sorter,
    /// The lines that are not empty, and the number of the last one.
    lines_count: u64,
    last_number: u64,
    survey: InputSurvey,
}

fn sort(
    args: &Args,
    importer: &Importer,
    input: &CheckedInput,
    scratch: &Path,
) -> Result<SortedInput, Failure> {
    let mut sorted = SortedInput {
        lines: Sorter::new(scratch.to_owned()),
        lines_count: 0,
        last_number: 0,
        survey: InputSurvey::new(args, input.form, true),
    };
    let bar = progress::bytes(Some(input.length)).with_message("sorting");
    let mut lines = Lines::new(bar.wrap_read(input.lines(args)?));

    let mut previous: Option<(u64, JsonRecord)> = None;

    while let Some(line) = lines.next()? {
        sorted.lines_count += 1;
        sorted.last_number = line.number;
        let Ok(text) = line.text else { continue };
        let Ok(Some(record)) = importer.options.parse(&text) else { continue };

        // The next line of a key with several types is no repetition.
        let is_further_type = previous.as_ref().is_some_and(|(number, previous)| {
            number + 1 == line.number && is_further_type(previous, &record)
        });
        if !is_further_type {
            sorted.survey.add(line.number, &record);
        }

        let collection = record.collection.clone().unwrap_or_default();
        let keyed = KeyedLine { collection, key: record.key.clone(), number: line.number, text };
        previous = Some((line.number, record));
        sorted.lines.add(keyed).map_err(|error| Failure::file(scratch, &error))?;
    }
    bar.finish_and_clear();
    Ok(sorted)
}

/// Passes each line to a batch, unless its key has further lines. Returns the lines that it passed.
async fn load_single_lines(lines: Sorter, batches: &mut Batches) -> Result<LineSet, Failure> {
    let mut lines = lines.finish()?;
    let mut loaded = LineSet::default();
    let mut batch = LineBatch::default();
    let mut repeats_key = false;

    while let Some(line) = lines.next()? {
        let is_repeated = lines.peek().is_some_and(|next| next.has_key_of(&line));
        let is_single = !repeats_key && !is_repeated;
        repeats_key = is_repeated;
        if !is_single {
            continue;
        }

        loaded.insert(line.number);
        batch.numbers.push(line.number);
        batch.text.extend_from_slice(line.text.as_bytes());
        batch.text.push(b'\n');
        if batch.text.len() >= BATCH_BYTES {
            batches.add(take(&mut batch)).await?;
        }
    }
    batches.add(batch).await?;
    Ok(loaded)
}
