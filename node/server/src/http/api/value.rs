//! Reads the body of a `PUT` as the value of a register.
//!
//! If the media type is JSON, the body is checked, and white space between its tokens is removed.
//! For every other type, `application/ld+json` included, the bytes are stored as they are, with the
//! full content type.

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use mime::{APPLICATION_JSON, APPLICATION_WWW_FORM_URLENCODED, CHARSET, Mime};
use shoal_protocol::object::{ContentType, Value};

use super::{HttpCaller, Problem};
use crate::json::minify;

/// Returns the value in a request.
pub(super) async fn read(
    caller: &HttpCaller,
    headers: &HeaderMap,
    body: Bytes,
) -> Result<Value, Problem> {
    let content_type = content_type(headers)?;
    if content_type != ContentType::Json {
        return Ok(Value { content_type, bytes: body, expires_at: None });
    }
    json(caller, body).await
}

/// Returns a body that must be JSON.
pub(super) async fn json(caller: &HttpCaller, body: Bytes) -> Result<Value, Problem> {
    let text = String::from_utf8(body.into())
        .map_err(|_| Problem::request("the body is JSON, but not UTF-8"))?;
    let compact =
        caller.compute(text.len(), move || minify::compact(&text)).await?.map_err(|error| {
            Problem::request(format!(
                "the body is not JSON ({error}); for other data, set its Content-Type"
            ))
        })?;
    Ok(Value::json(compact))
}

pub(super) fn content_type(headers: &HeaderMap) -> Result<ContentType, Problem> {
    let Some(header) = headers.get(CONTENT_TYPE) else { return Ok(ContentType::Json) };
    let wrong =
        |error: &dyn ToString| Problem::request(format!("{CONTENT_TYPE}: {}", error.to_string()));
    let media: Mime =
        header.to_str().map_err(|error| wrong(&error))?.parse().map_err(|error| wrong(&error))?;
    // `curl -d` sets the type of HTML forms by default, whatever the data is.
    let is_json = [APPLICATION_JSON, APPLICATION_WWW_FORM_URLENCODED]
        .iter()
        .any(|json| *json == media.essence_str());
    if !is_json {
        return ContentType::new(media.as_ref()).map_err(|error| wrong(&error));
    }
    match media.get_param(CHARSET) {
        Some(charset) if !UTF_8.iter().any(|name| name.eq_ignore_ascii_case(charset.as_str())) => {
            let detail = format!("{CONTENT_TYPE}: JSON is UTF-8, not {charset}");
            Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "bad_request", detail))
        }
        _ => Ok(ContentType::Json),
    }
}

/// Names of the encoding: the official one, and a common variant.
const UTF_8: [&str; 2] = ["utf-8", "utf8"];

#[cfg(test)]
mod tests {
    use super::*;

    fn named(name: &str) -> Result<ContentType, Problem> {
        content_type(&HeaderMap::from_iter([(CONTENT_TYPE, name.parse().unwrap())]))
    }

    #[test]
    fn json_is_json_however_its_type_is_written() {
        for name in [
            "application/json",
            "Application/JSON",
            "application/json;charset=UTF-8",
            "application/json; charset=\"utf-8\"",
            "application/json; odata.metadata=minimal",
            "application/x-www-form-urlencoded; charset=utf8",
        ] {
            assert_eq!(named(name).unwrap(), ContentType::Json, "{name}");
        }
    }

    #[test]
    fn another_type_keeps_its_name_and_a_wrong_one_is_refused() {
        for name in [
            "application/ld+json",
            "text/plain; charset=iso-8859-1",
            "multipart/mixed; boundary=AbC",
        ] {
            assert_eq!(named(name).unwrap().name(), name);
        }
        for name in ["application/json; charset=utf-16", "json", "application/json charset", ""] {
            assert!(named(name).is_err(), "{name}");
        }
    }
}
