//! Responses for clients of version 0.1.0, which cannot read an object whose context has a floor.
//!
//! Source: docs/design/tombstone-gc.md#clients.

use bytes::Bytes;

use super::{ClientResponse, Page};
use crate::error::RequestError;
use crate::object::Object;
use crate::watch::Changes;

/// Returns the first object in a response that a client cannot read if it lacks `Features::FORGETTING`.
pub fn object_with_floor(answer: &mut Result<ClientResponse, RequestError>) -> Option<&mut Bytes> {
    let has_floor = |object: &&mut Bytes| Object::has_floor_in(object);
    match answer {
        Ok(ClientResponse::Got(got)) => Some(&mut got.object).filter(has_floor),
        Ok(ClientResponse::Page(Page { rows, .. }) | ClientResponse::Changes(Changes { rows, .. })) => {
            rows.iter_mut().map(|row| &mut row.object).find(has_floor)
        }
        Ok(ClientResponse::Batch(answers)) => answers.iter_mut().find_map(object_with_floor),
        Err(RequestError::Stale { object } | RequestError::ContextLost { object }) => Some(object).filter(has_floor),
        Ok(_) | Err(_) => None,
    }
}
