//! The state of the cluster as JSON, the same as the command line prints with `--json`: status,
//! members, layouts, repair, and the history of a key.

use axum::Json;
use axum::extract::Path;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use shoal_protocol::access::Right;
use shoal_protocol::address::Address;
use shoal_protocol::client::{ClientRequest, ClientResponse, ClusterRequest, KeyspaceRequest};
use shoal_protocol::healing::RepairView;
use shoal_storage::RowCounts;

use super::{AddressedObject, HttpCaller, Problem, keyspaces, path};
use crate::json::record::Name;
use crate::json::reports::{self, ExplainedKey, RegionsDocument, RingDocument};

pub(super) async fn status(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    let response = caller.request(None, ClientRequest::Cluster(ClusterRequest::Status)).await?;
    let ClientResponse::Status(status) = response else {
        return Err(Problem::unexpected_response());
    };
    Ok(Json(reports::status(&status)))
}

/// Returns how each node sees the other nodes.
pub(super) async fn members(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    let response = caller
        .request(Some(OTHERS_MS), ClientRequest::Cluster(ClusterRequest::MemberViews))
        .await?;
    let ClientResponse::MemberViews(views) = response else {
        return Err(Problem::unexpected_response());
    };
    Ok(Json(reports::views(&views)))
}

pub(super) async fn layouts(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    let response = caller.request(None, ClientRequest::Cluster(ClusterRequest::Layouts)).await?;
    let ClientResponse::Layouts(layouts) = response else {
        return Err(Problem::unexpected_response());
    };
    let mut document = reports::layouts(&layouts);
    document["transfer"] = json!(reports::total_progress(&views(&caller).await?));
    Ok(Json(document))
}

/// Returns the primaries of each partition of a keyspace, and which of them change.
pub(super) async fn ring(
    caller: HttpCaller,
    Path(name): Path<String>,
) -> Result<Json<RingDocument>, Problem> {
    caller.authorize(Some(Right::Read)).await?;
    let keyspace = keyspaces::find(&caller, keyspaces::named(name)?).await?;
    // A cluster that has a keyspace also has a layout.
    let rings = caller.site.rings(caller.client()).await.ok_or_else(Problem::stopping)?;

    // The other nodes are asked only for the progress of a rebalancing.
    let views = if rings.older().is_empty() { Vec::new() } else { views(&caller).await? };
    let document = move || RingDocument::new(&rings, keyspace.spec.class, &views);
    Ok(Json(caller.compute(usize::MAX, document).await?))
}

pub(super) async fn regions(caller: HttpCaller) -> Result<Json<RegionsDocument>, Problem> {
    let response = caller
        .request(Some(OTHERS_MS), ClientRequest::Cluster(ClusterRequest::Regions(None)))
        .await?;
    let ClientResponse::Regions(views) = response else {
        return Err(Problem::unexpected_response());
    };
    let response = caller.request(None, ClientRequest::Cluster(ClusterRequest::Layouts)).await?;
    let ClientResponse::Layouts(layouts) = response else {
        return Err(Problem::unexpected_response());
    };
    Ok(Json(RegionsDocument::new(views, &layouts)))
}

pub(super) async fn repair(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    Ok(Json(reports::repair(&views(&caller).await?, false)))
}

/// Returns the costliest requests of all nodes.
pub(super) async fn top(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    let response =
        caller.request(Some(OTHERS_MS), ClientRequest::Cluster(ClusterRequest::Costs)).await?;
    let ClientResponse::Costs(report) = response else {
        return Err(Problem::unexpected_response());
    };
    Ok(Json(reports::costs(&report)))
}

pub(super) async fn totals(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    let views = views(&caller).await?;
    let response = caller.request(None, ClientRequest::Keyspace(KeyspaceRequest::List)).await?;
    let ClientResponse::Keyspaces(keyspaces) = response else {
        return Err(Problem::unexpected_response());
    };
    Ok(Json(reports::totals(&views, &keyspaces)))
}

/// Returns the collections that receive most requests on this node, the largest ones that it holds,
/// and its rows of each keyspace.
pub(super) async fn collections(caller: HttpCaller) -> Result<Json<Value>, Problem> {
    caller.authorize(Some(Right::Read)).await?;
    let metrics = caller.site.metrics(caller.client()).await.ok_or_else(Problem::stopping)?;
    let hottest = metrics.hottest.iter().map(|(keyspace, hot)| {
        let collection = Name::of(&hot.collection);
        let key = hot.key.as_ref().map(Name::of);
        json!({ "keyspace": keyspace, "collection": collection, "key": key, "share": hot.share })
    });
    let largest = metrics.largest.iter().map(|(keyspace, one)| {
        let name = Name::of(&one.collection);
        json!({
            "keyspace": keyspace,
            "collection": name,
            "keys": one.rows_count,
            "bytes": one.bytes,
        })
    });
    let keyspaces = metrics.keyspaces.iter().map(|(keyspace, counts)| {
        let RowCounts { live, tombstones, expired, hints, bytes, .. } = counts;
        json!({
            "keyspace": keyspace,
            "live": live,
            "tombstones": tombstones,
            "expired": expired,
            "hints": hints,
            "bytes": bytes,
        })
    });
    Ok(Json(json!({
        "hottest": hottest.collect::<Vec<_>>(),
        "largest": largest.collect::<Vec<_>>(),
        "keyspaces": keyspaces.collect::<Vec<_>>(),
    })))
}

pub(super) async fn explain(caller: HttpCaller, uri: Uri) -> Result<Response, Problem> {
    let AddressedObject { place, info } = AddressedObject::find(&caller, &path(&uri)).await?;
    let address = Address {
        keyspace: info.name,
        collection: place.collection.clone(),
        key: place.key.clone(),
    };
    let response = caller
        .request(Some(OTHERS_MS), ClientRequest::Cluster(ClusterRequest::Explain { place }))
        .await?;
    let ClientResponse::Explained(explanation) = response else {
        return Err(Problem::unexpected_response());
    };
    // A caller that can read the key may lack the right to see pending handoffs between nodes.
    let repair =
        if caller.has(Right::Read) { views(&caller).await.unwrap_or_default() } else { Vec::new() };
    let now = caller.now();
    let document = move || {
        ExplainedKey::of(&explanation, &repair, now)
            .map(|known| Json(known.document(&address)).into_response())
    };
    // The size of the explanation does not show how many writes must be compared, so it always runs
    // on another thread.
    caller.compute(usize::MAX, document).await?.map_err(Problem::damaged)
}

async fn views(caller: &HttpCaller) -> Result<Vec<RepairView>, Problem> {
    let response =
        caller.request(Some(OTHERS_MS), ClientRequest::Cluster(ClusterRequest::Repair)).await?;
    if let ClientResponse::Repair(views) = response {
        Ok(views)
    } else {
        Err(Problem::unexpected_response())
    }
}

/// How long other nodes can take to respond, in ms. Later ones are shown without a response.
const OTHERS_MS: u32 = 2_000;
