//! The shopping cart of the Dynamo paper (§4.4): "add to cart" is never refused or lost.
//!
//! In the paper, the application merges diverged carts, and removed items can come back. Here each
//! quantity is a counter, so the database merges them, and a removal takes exactly what it has
//! seen.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::{Path, State};
use serde::{Deserialize, Serialize};
use shoal_client::Patch;
use uuid::Uuid;

use crate::Shop;
use crate::error::ShopError;

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Cart {
    /// The quantity of each product.
    pub(crate) items: BTreeMap<String, i64>,
}

#[derive(Deserialize)]
pub(crate) struct Addition {
    sku: String,
    quantity: u16,
}

pub(crate) async fn show(
    State(shop): State<Shop>,
    Path(customer): Path<Uuid>,
) -> Result<Json<Cart>, ShopError> {
    Ok(Json(shop.carts.get(customer).await?.unwrap_or_default()))
}

pub(crate) async fn add(
    State(shop): State<Shop>,
    Path(customer): Path<Uuid>,
    Json(addition): Json<Addition>,
) -> Result<(), ShopError> {
    // `Patch::path` escapes the dots that a name can have.
    let item = Patch::path(["items", &addition.sku]);
    let patch = Patch::new().add(&item, addition.quantity.into());

    // One node is enough, even one that only stands in for a replica. The price is that a read can
    // miss the addition until the replicas have it.
    Ok(shop.carts.sloppy().w(1).patch(customer, patch).await?)
}

pub(crate) async fn remove(
    State(shop): State<Shop>,
    Path((customer, sku)): Path<(Uuid, String)>,
) -> Result<(), ShopError> {
    Ok(shop.carts.patch(customer, Patch::new().remove(&Patch::path(["items", &sku]))).await?)
}
