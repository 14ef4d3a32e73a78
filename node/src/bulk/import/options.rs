//! How an import or a restore reads its lines and writes its records.

use bytes::Bytes;
use shoal_client::Condition;
use shoal_protocol::time::WallTime;
use shoal_server::json::record::JsonRecord;

use super::Args;
use super::formats::LineForm;
use super::plan::{OtherTypes, ValuesAs};

#[derive(Clone)]
pub(crate) struct ImportOptions {
    pub(super) form: LineForm,
    /// Printed before the number of a line that was not imported.
    pub(super) source: String,
    /// The collection for records without one.
    collection: Option<Bytes>,
    /// Whether the first line that cannot be imported ends the import.
    pub(super) is_strict: bool,
    /// Whether the input has the format of an export, and is not made of a user's rows.
    pub(super) has_records: bool,

    other_types: OtherTypes,
    pub(super) values: ValuesAs,
    /// Whether a key also loses the content that its record lacks.
    pub(super) is_exact: bool,
    /// The condition of writes to a consistent keyspace.
    pub(super) condition: Condition,
    /// Acks that each write waits for; `None` for the keyspace's.
    pub(super) w: Option<u8>,
    pub(super) without_expiry: bool,

    /// A restore takes whatever a backup can hold: lines of any length, and all records that the
    /// cluster refuses from other clients.
    pub(super) is_restore: bool,
    /// When the backup began. Values that had expired by then are from earlier backups, and may
    /// have been deleted.
    saved_at: WallTime,
}

impl ImportOptions {
    pub(super) fn of_import(args: &Args, form: LineForm) -> Self {
        let (values, other_types) = if args.documents {
            (ValuesAs::Documents, OtherTypes::Replaced)
        } else if args.as_siblings {
            (ValuesAs::Siblings, OtherTypes::Kept)
        } else {
            (ValuesAs::Replacements, OtherTypes::Refused)
        };
        Self {
            form,
            source: String::new(),
            collection: args.collection.clone().map(Bytes::from),
            is_strict: args.strict,
            has_records: args.input.columns.keys.is_empty(),
            other_types,
            values,
            is_exact: false,
            condition: if args.if_absent { Condition::Absent } else { Condition::Always },
            w: args.w,
            without_expiry: args.without_expiry,
            is_restore: false,
            saved_at: WallTime(0),
        }
    }

    /// Returns the options for the records of the keyspace `name` in a backup.
    pub(crate) fn of_restore(name: &str, saved_at: WallTime, without_expiry: bool) -> Self {
        Self {
            form: LineForm::RECORDS,
            source: format!("{name}, "),
            collection: None,
            is_strict: false,
            has_records: true,
            other_types: OtherTypes::Refused,
            values: ValuesAs::Replacements,
            is_exact: false,
            condition: Condition::Always,
            w: None,
            without_expiry,
            is_restore: true,
            saved_at,
        }
    }

    /// Replaces fields whose type has changed, as a restore over existing data must.
    pub(crate) fn replacing_types(self) -> Self {
        Self { other_types: OtherTypes::Replaced, ..self }
    }

    /// Makes each key equal to its record, also by removing content.
    pub(crate) fn exact(self) -> Self {
        Self { is_exact: true, ..self.replacing_types() }
    }

    /// Returns the record of a line; `None` for an obsolete row.
    pub(super) fn parse(&self, text: &str) -> Result<Option<JsonRecord>, String> {
        let mut record = (self.form.parse)(text)?;
        if let Some(record) = &mut record
            && record.collection.is_none()
        {
            record.collection.clone_from(&self.collection);
        }
        Ok(record)
    }

    /// Returns the time by which a value must have expired to be left out.
    pub(super) const fn expired_by(&self, now: WallTime) -> WallTime {
        if self.without_expiry { self.saved_at } else { now }
    }

    /// Returns the effect of a record on fields of other types. An import that replaces values also
    /// replaces those fields of documents.
    pub(super) fn other_types_of(&self, record: &JsonRecord) -> OtherTypes {
        let replaces = !self.is_restore && self.values == ValuesAs::Replacements;
        if replaces && record.lifetime.is_some() { OtherTypes::Replaced } else { self.other_types }
    }
}
