//! Sessions for HTTP clients: a numbered write counts once, however often and through whichever
//! nodes it is sent.
//!
//! Shape: `POST /v1/sessions` grants a session, and the header `Shoal-Session: SESSION:NUMBER`
//! numbers a write in it. Nodes store nothing about sessions. The node that receives the write
//! reads its footprint from a quorum, which shows the last number of the session there, and binds
//! the operation in place of the client.
//! Source: `shoal_protocol::object::Numbered`.

use axum::Json;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use shoal_protocol::client::SessionGrant;
use shoal_protocol::id::Actor;

use super::{HttpCaller, Problem};

/// The number of a write in its session.
#[derive(Clone, Copy)]
pub(super) struct WriteNumber {
    pub(super) session: SessionGrant,
    pub(super) number: u32,
}

#[derive(Serialize)]
struct Granted {
    session: String,
    /// When the client must request a new session, in ms since 1970. Writes that were sent before
    /// can still be repeated for some time.
    expires_at: u64,
}

/// Grants a session to an authenticated caller.
pub(super) async fn grant(caller: HttpCaller) -> Result<Response, Problem> {
    let grant = caller.grant().await?;
    let granted = Granted { session: text(grant), expires_at: grant.expires_at().0 };
    Ok((StatusCode::CREATED, Json(granted)).into_response())
}

impl WriteNumber {
    /// Reads the header, if there is one.
    pub(super) fn read(headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        headers
            .get(&SESSION)
            .map(|value| Self::parse(value.to_str().unwrap_or_default()))
            .transpose()
    }

    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        let numbered = text.split_once(':').and_then(|(session, number)| {
            let session = URL_SAFE_NO_PAD.decode(session).ok()?;
            let (actor, mac) = session.split_first_chunk()?;
            let session = SessionGrant {
                actor: Actor(u64::from_be_bytes(*actor)),
                mac: mac.try_into().ok()?,
                lag_days: 0,
            };
            Some(Self { session, number: number.parse().ok().filter(|number| *number > 0)? })
        });
        numbered.ok_or_else(|| {
            Problem::request(format!("{SESSION} must be SESSION:NUMBER, SESSION from /v1/sessions"))
        })
    }
}

fn text(grant: SessionGrant) -> String {
    URL_SAFE_NO_PAD.encode([&grant.actor.0.to_be_bytes()[..], &grant.mac].concat())
}

/// Header with the session and number of a write.
pub(super) const SESSION: HeaderName = HeaderName::from_static("shoal-session");
