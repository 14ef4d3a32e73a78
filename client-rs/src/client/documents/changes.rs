//! Watches of typed documents.

use std::fmt;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use shoal_protocol::object::View;

use super::Stored;
use crate::client::{Row, Watch};
use crate::error::Error;
use crate::watching::WatchEvent;
use crate::watching::position::WatchPosition;

/// A [`Watch`] of [`Documents`](crate::Documents). The value of a deleted document is `None`.
///
/// ```
/// # use serde_json::{Value, json};
/// # use shoal_client::{StreamExt, WatchEvent, WatchFrom};
/// # shoal_server::testing::example(async |client| {
/// let todos = client.documents::<Value>("docs/todos").await?;
/// let mut changes = todos.watch(WatchFrom::Now).await?;
/// todos.put("7", &json!({ "title": "Milk" })).await?;
///
/// while let Some(event) = changes.next().await {
///     if let WatchEvent::Changed(todo) = event? {
///         assert_eq!(todo.value, Some(json!({ "title": "Milk" })));
///         break;
///     }
/// }
///
/// // A later run continues behind the work that was done.
/// let stored = changes.position().to_string();
/// let changes = todos.watch(WatchFrom::Position(stored.parse()?)).await?;
/// # Ok(()) });
/// ```
///
/// A document that cannot be read as `T` gives an [`Error::Decode`] in its place, and the watch
/// goes on.
pub struct Changes<T> {
    watch: Watch,
    of: PhantomData<fn() -> T>,
}

impl<T> Changes<T> {
    pub(super) const fn new(watch: Watch) -> Self {
        Self { watch, of: PhantomData }
    }

    /// Returns the position after the last event; see [`Watch::position`].
    #[must_use]
    pub fn position(&self) -> WatchPosition {
        self.watch.position()
    }

    /// Returns whether the last error has ended the watch.
    #[must_use]
    pub const fn has_ended(&self) -> bool {
        self.watch.has_ended()
    }
}

impl<T: DeserializeOwned> Stream for Changes<T> {
    type Item = Result<WatchEvent<Stored<Option<T>>>, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = self.get_mut().watch.poll_next_unpin(cx);
        next.map(|event| event.map(|event| decode(event?)))
    }
}

fn decode<T: DeserializeOwned>(
    event: WatchEvent<Row>,
) -> Result<WatchEvent<Stored<Option<T>>>, Error> {
    Ok(match event {
        WatchEvent::CaughtUp => WatchEvent::CaughtUp,
        WatchEvent::Restarted => WatchEvent::Restarted,
        WatchEvent::Progress => WatchEvent::Progress,
        WatchEvent::Changed(row) => {
            let value = if row.view == Some(View::Absent) { None } else { Some(row.document()?) };
            WatchEvent::Changed(Stored::new(row, value))
        }
    })
}

impl<T> fmt::Debug for Changes<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Changes").field(&self.watch).finish()
    }
}
