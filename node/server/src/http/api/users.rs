//! `/v1/users`: finds users by their profiles, and lists their groups.
//!
//! Source: docs/reference/http.md#users-and-the-policy. Bound: a search reads one page of profiles
//! for each request.

use axum::Json;
use axum::extract::Path;
use axum::http::{StatusCode, Uri};
use futures_util::future::join_all;
use serde_json::{Value, json};
use shoal_protocol::access::Right;
use shoal_protocol::conditional::{Change, Condition};
use shoal_protocol::group::{Group, UserGroups};
use shoal_protocol::object::Value as StoredValue;
use shoal_protocol::policy::{ACCESS_KEYSPACE, GroupId, Profile, UserId};

use super::access::AccessKeyspace;
use super::listing::ROWS_COUNT;
use super::parameters::{self, UsersParameters};
use super::{HttpCaller, Problem, keyspaces, policy};
use crate::json::reports::group;

pub(super) async fn list(caller: HttpCaller, uri: Uri) -> Result<Json<Value>, Problem> {
    let UsersParameters { search, email, issuer, subject, limit, cursor } = parameters::read(&uri)?;
    let is_search = search.is_some() || email.is_some();
    match (issuer, subject) {
        (Some(issuer), Some(subject)) if !is_search => {
            return of_subject(&caller, issuer, subject).await;
        }
        (None, None) => {}
        _ => {
            return Err(Problem::request(
                "`issuer` and `subject` go together, and without `search` or `email`",
            ));
        }
    }

    let search = search.map(|text| text.to_lowercase());
    let email = email.map(|text| text.to_ascii_lowercase());
    let describe = move |id: UserId, value: StoredValue| {
        let profile = Profile::decode(id, Some(&value));
        let has_address = email.is_none() || email == profile.email;
        (has_address && search.as_deref().is_none_or(|text| profile.matches(text)))
            .then(|| json!(profile))
    };
    let limit = limit.unwrap_or(if is_search { SEARCHED_COUNT } else { ROWS_COUNT });
    let page = AccessKeyspace::open(&caller).await?.page(Profile::PREFIX, limit, cursor).await?;
    page.document(&caller, "users", describe).await.map(Json)
}

/// Computes the id of a user, who need not have logged in yet.
async fn of_subject(
    caller: &HttpCaller,
    issuer: String,
    subject: String,
) -> Result<Json<Value>, Problem> {
    let access = AccessKeyspace::open(caller).await?;
    // The caller need not have the right to read the policy, of which it learns only this id.
    let name = keyspaces::named(ACCESS_KEYSPACE.into())?;
    caller.principal().ok_or_else(Problem::unexpected_response)?.rights.check(
        Right::Read,
        &name,
        None,
    )?;
    let privileged = caller.with_all_rights().ok_or_else(Problem::unexpected_response)?;
    let id =
        policy::current(&privileged).await?.user_id(&issuer, &subject).map_err(Problem::request)?;

    let profile =
        Profile { issuer: Some(issuer), subject: Some(subject), ..access.profile(id).await? };
    Ok(Json(json!({ "users": [profile] })))
}

/// Fails if a group cannot be read, because a service that erases a user relies on the whole list.
pub(super) async fn show(
    caller: HttpCaller,
    Path(id): Path<String>,
) -> Result<Json<Value>, Problem> {
    let id = id.parse::<UserId>().map_err(Problem::request)?;
    let access = AccessKeyspace::open(&caller).await?;
    let profile = access.profile(id).await?;
    let noted: Vec<GroupId> =
        access.row::<UserGroups>(id).await?.unwrap_or_default().groups.into_keys().collect();

    let mut groups: Vec<Value> = Vec::new();
    for some in noted.chunks(READS_IN_FLIGHT) {
        let reads: Vec<_> = some.iter().map(|group| access.row::<Group>(*group)).collect();
        let rows = join_all(reads).await;
        for (noted, row) in some.iter().zip(rows) {
            groups.extend(
                row?.and_then(|row| row.membership(*noted, id)).as_ref().map(group::membership),
            );
        }
    }
    let mut document = json!(profile);
    document["groups"] = groups.into();
    Ok(Json(document))
}

pub(super) async fn delete(
    caller: HttpCaller,
    Path(id): Path<String>,
) -> Result<StatusCode, Problem> {
    let id = id.parse::<UserId>().map_err(Problem::request)?;
    AccessKeyspace::open(&caller)
        .await?
        .change_profile(id, Change::Delete { condition: Condition::Always })
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Profiles that a search examines, if the request sets no limit.
const SEARCHED_COUNT: u32 = 1_000;
/// Groups of one user that are read at a time. Guess: all groups of a usual user. Fewer need more
/// round trips; more make a larger burst of reads.
const READS_IN_FLIGHT: usize = 16;
