//! Counts and aggregates: nodes compute them for each page, and the client combines the pages.
//!
//! Source: docs/guides/queries.md#aggregates.

use serde::de::DeserializeOwned;
use shoal_protocol::client::{Cursor, SCAN_LIMIT_MAX};
use shoal_protocol::error::RequestError;
use shoal_protocol::object::Value;
use shoal_protocol::query::{Aggregate, AggregateFunction, FieldPath, Subtotals};

use super::{Count, Scan};
use crate::client::operate::not_a;
use crate::error::Error;
use crate::value;

/// The result of [`Scan::aggregate`].
///
/// ```
/// use shoal_client::AggregateFunction::{Max, Sum};
/// # shoal_server::testing::example(async |client| {
/// let todos = client.keyspace("docs").await?.collection("todos")?;
/// # for (key, due) in [("a", 30), ("b", 10), ("c", 20)] {
/// #     todos.document(key)?.put(&serde_json::json!({ "due": due })).await?;
/// # }
/// let totals = todos.find().aggregate(&[(Sum, "due"), (Max, "due")]).await?;
/// assert_eq!(totals.value::<i64>(Sum, "due")?, 60);
/// # Ok(()) });
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aggregates {
    /// The rows that matched, with or without the fields.
    pub count: Count,
    /// Each aggregate with its value as JSON, in the requested order. Numbers have all their
    /// digits.
    pub values: Vec<(Aggregate, String)>,
}

impl Scan {
    /// Counts the rows, up to the `limit`.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn count(self) -> Result<Count, Error> {
        Ok(self.aggregate(&[]).await?.count)
    }

    /// Counts the rows, and computes up to 8 aggregates of their fields, as in
    /// `&[(Sum, "price"), (Max, "placed")]`.
    ///
    /// # Errors
    /// `bad_query`, also with a `limit`, because the rows are read in any order. `limit` if a sum
    /// has more than 400 digits on one side of its point. For others see [`Error`].
    pub async fn aggregate(
        self,
        aggregates: &[(AggregateFunction, &str)],
    ) -> Result<Aggregates, Error> {
        if self.limit.is_some() && !aggregates.is_empty() {
            let reason = "aggregates cover all matching rows; remove the limit".into();
            return Err(RequestError::BadQuery { place: "limit".into(), reason }.into());
        }
        let mut scan = self.keys_only().page_rows(SCAN_LIMIT_MAX);
        for &(function, path) in aggregates {
            scan.aggregates.push(Aggregate {
                function,
                path: FieldPath::parse(path).map_err(RequestError::from)?,
            });
        }

        let mut count = Count { rows: 0, complete: true };
        let mut totals = Subtotals::default();
        loop {
            let page = scan.fetch_page(true).await?;
            let of_page = Subtotals::from_json(&page.aggregates)
                .filter(|_| page.aggregates.len() == aggregates.len());
            totals.merge(&scan.aggregates, of_page.ok_or_else(|| not_a("page with aggregates"))?);
            count.rows += u64::from(page.count);
            count.complete &= page.complete;
            if !scan.advance(page.count as usize, page.cursor.map(Cursor)) {
                let values = totals.into_json(&scan.aggregates)?;
                return Ok(Aggregates {
                    count,
                    values: scan.aggregates.into_iter().zip(values).collect(),
                });
            }
        }
    }
}

impl Aggregates {
    /// Reads one value. Use an `Option` for `Min` and `Max`, which are `null` if no row has the
    /// field.
    ///
    /// # Errors
    /// `config` if this aggregate was not requested; `value` if it cannot be read as `T`, such as
    /// 1.5 as an integer.
    pub fn value<T: DeserializeOwned>(
        &self,
        function: AggregateFunction,
        path: &str,
    ) -> Result<T, Error> {
        let found = self
            .values
            .iter()
            .find(|(each, _)| each.function == function && each.path.to_string() == path);
        let missing =
            || Error::Config { reason: format!("the {function} of `{path}` was not requested") };
        value::decode(&Value::json(found.ok_or_else(missing)?.1.clone()))
    }
}
