//! `shoal import --dry-run`: reads the whole input, prints its first records, and reports what is wrong with it.
//!
//! Invariant: nothing is written, neither to the cluster nor to this machine. So the preview cannot tell whether a key
//! already holds another type.

use std::collections::BTreeSet;

use bytes::Bytes;
use shoal_client::Keyspace;

use super::input::Input;
use super::lines::Lines;
use super::{Args, hash};
use crate::cli::failure::{Failure, IMPORT, INPUT};
use crate::cli::output::{Output, note};
use crate::host::record::{self, JsonRecord};

pub(super) fn run(args: &Args, keyspace: &Keyspace, out: &mut Output) -> Result<(), Failure> {
    let Input { lines, form, .. } = Input::stream(args)?;
    let mut lines = Lines::new(lines);
    let (mut valid, mut failed) = (0_usize, 0_usize);
    let mut keys = BTreeSet::new();
    while let Some(line) = lines.next().map_err(|failure| Failure::new(INPUT, failure.message()))? {
        match line.text.and_then(|text| (form.parse)(&text)).and_then(|record| placed(record, args, keyspace)) {
            Ok((collection, JsonRecord { key, view, .. })) => {
                valid += 1;
                keys.insert(hash(&format!("{collection:?}{key:?}")));
                if valid <= SHOWN_COUNT {
                    record::lines(&collection, &key, &view)?.iter().try_for_each(|line| out.line(line))?;
                }
            }
            Err(reason) => {
                failed += 1;
                note(format_args!("{} {}: {reason}", form.unit, line.number));
            }
        }
    }

    out.flush()?;
    note(format_args!("would import {valid} records into {}; nothing was written", args.keyspace));
    if keys.len() < valid {
        let repeated = valid - keys.len();
        note(format_args!(
            "note: {repeated} records repeat an earlier key: they replace its values, and add to its counters and sets"
        ));
    }
    if failed == 0 {
        Ok(())
    } else {
        Err(Failure::new(IMPORT, format!("{failed} {}s would not be imported", form.unit)))
    }
}

/// Returns the collection of a record, if its address is valid in the keyspace.
fn placed(record: JsonRecord, args: &Args, keyspace: &Keyspace) -> Result<(Bytes, JsonRecord), String> {
    let collection = record.collection.clone().or_else(|| args.collection.clone().map(Bytes::from));
    let key = match &collection {
        Some(name) => keyspace.collection(name.clone()).and_then(|collection| collection.key(record.key.clone())),
        None => keyspace.key(record.key.clone()),
    };
    key.map(|_| (collection.unwrap_or_default(), record)).map_err(|error| error.to_string())
}

/// Records that are printed.
const SHOWN_COUNT: usize = 5;
