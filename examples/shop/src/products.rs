//! Products: a listing in pages, and a photo for each.

use std::collections::BTreeMap;
use std::ops::Range;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::{self, HeaderMap};
use axum::response::{IntoResponse, Response};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use shoal_client::adapters::cents;
use shoal_client::{Cursor, NewFile, Patch};

use crate::Shop;
use crate::error::ShopError;

#[derive(Serialize, Deserialize)]
pub(crate) struct Product {
    name: String,
    #[serde(rename = "cents", with = "cents")]
    pub(crate) price: Decimal,
    pub(crate) stock: u32,
    /// The id of a file.
    photo: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct Paging {
    cursor: Option<Cursor>,
    limit: Option<u8>,
}

#[derive(Serialize)]
pub(crate) struct Listing {
    products: Vec<Listed>,
    /// Why some products are missing, by their keys.
    unreadable: BTreeMap<String, String>,
    /// `None` on the last page.
    cursor: Option<Cursor>,
}

#[derive(Serialize)]
struct Listed {
    sku: String,
    #[serde(flatten)]
    product: Product,
}

pub(crate) async fn put(
    State(shop): State<Shop>,
    Path(sku): Path<String>,
    Json(product): Json<Product>,
) -> Result<(), ShopError> {
    Ok(shop.products.put(&sku, &product).await?)
}

/// Lists the products in stock, the cheapest first.
pub(crate) async fn list(
    State(shop): State<Shop>,
    Query(paging): Query<Paging>,
) -> Result<Json<Listing>, ShopError> {
    let query = shop.products.find().gt("stock", 0).order("cents");
    let page = query.cursor(paging.cursor).limit(paging.limit.unwrap_or(20).into()).page().await?;

    let mut listing =
        Listing { products: Vec::new(), unreadable: BTreeMap::new(), cursor: page.cursor };
    for row in page.rows {
        match row {
            Ok(row) => listing.products.push(Listed { sku: row.parse_key()?, product: row.value }),
            // One product that another program has damaged does not close the shop.
            Err(shoal_client::Error::Decode(error)) => {
                listing.unreadable.insert(String::from_utf8_lossy(&error.key).into(), error.path);
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Json(listing))
}

pub(crate) async fn put_photo(
    State(shop): State<Shop>,
    Path(sku): Path<String>,
    body: Body,
) -> Result<(), ShopError> {
    let former = shop.products.get(&sku).await?.ok_or(ShopError::NotFound)?.photo;

    // The file is complete before the product names it, so no reader finds half a photo.
    let file = NewFile::new(format!("{sku}.jpg")).media_type("image/jpeg");
    let stored = shop.photos.put_stream(file, body.into_data_stream()).await?;
    shop.products.patch(&sku, Patch::new().put("photo", &stored.id)).await?;
    if let Some(former) = former {
        shop.photos.delete(&former).await?;
    }
    Ok(())
}

pub(crate) async fn photo(
    State(shop): State<Shop>,
    Path(sku): Path<String>,
    headers: HeaderMap,
) -> Result<Response, ShopError> {
    let product = shop.products.get(&sku).await?;
    let id = product.and_then(|product| product.photo).ok_or(ShopError::NotFound)?;
    let wanted = requested_range(&headers);
    let download = shop.photos.stream(&id, wanted.clone().unwrap_or(0..u64::MAX)).await?;

    let range = download.range();
    let size = download.info().size;
    let described = [
        (header::CONTENT_TYPE, "image/jpeg".to_owned()),
        (header::CONTENT_LENGTH, (range.end - range.start).to_string()),
    ];
    if wanted.is_none() {
        return Ok((described, Body::from_stream(download)).into_response());
    }
    if range.is_empty() {
        return Ok(StatusCode::RANGE_NOT_SATISFIABLE.into_response());
    }
    let part = [(header::CONTENT_RANGE, format!("bytes {}-{}/{size}", range.start, range.end - 1))];
    Ok((StatusCode::PARTIAL_CONTENT, described, part, Body::from_stream(download)).into_response())
}

/// Reads `Range: bytes=FIRST-LAST`, where `LAST` can be left out. HTTP lets a server ignore other
/// forms.
fn requested_range(headers: &HeaderMap) -> Option<Range<u64>> {
    let text = headers.get(header::RANGE)?.to_str().ok()?;
    let (first, last) = text.strip_prefix("bytes=")?.split_once('-')?;
    let end = if last.is_empty() { u64::MAX } else { last.parse::<u64>().ok()?.checked_add(1)? };
    Some(first.parse().ok()?..end)
}
