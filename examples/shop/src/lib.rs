//! A shop on Shoal. Each kind of data lives in the keyspace that has the guarantee it needs.
//!
//! | data | keyspace | why |
//! |---|---|---|
//! | carts | `app`, which merges | A customer must be able to add an item at any time. |
//! | products, orders, customers | `core`, which is consistent | Stock and addresses are unique. |
//! | photos | `files` | Queries of documents should never read them. |
#![allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "an application has a clock"
)]

mod carts;
mod customers;
mod error;
mod orders;
mod products;

use axum::Router;
use axum::routing::{delete, get, put};
use shoal_client::{Client, Conflict, Documents, Error, Files};
use shoal_client::{KeyspaceKind, KeyspaceLayout, KeyspaceSpec};
use uuid::Uuid;

/// The handles that all requests share. Cloning them is cheap.
#[derive(Clone)]
struct Shop {
    client: Client,
    carts: Documents<carts::Cart>,
    customers: Documents<customers::Customer>,
    /// The id of the customer that has an address.
    emails: Documents<Uuid>,
    orders: Documents<orders::Order>,
    products: Documents<products::Product>,
    photos: Files,
}

/// Returns the routes of the shop. It needs the keyspaces of `shoal dev`, and creates `files`.
///
/// # Errors
/// A keyspace is missing, or the cluster cannot be reached.
pub async fn routes(client: Client) -> Result<Router, Error> {
    let files = KeyspaceSpec::new(KeyspaceLayout::Collection, KeyspaceKind::merging(Conflict::Lww));
    if let Err(error) = client.create_keyspace("files", files).await
        && error.code() != "keyspace_exists"
    {
        return Err(error);
    }

    let shop = Shop {
        // One collection lies on one set of replicas. A large shop would have one for each
        // customer.
        carts: client.documents("app/carts").await?,
        customers: client.documents("core/customers").await?,
        emails: client.documents("core/emails").await?,
        orders: client.documents("core/orders").await?,
        products: client.documents("core/products").await?,
        photos: client.files("files/products").await?,
        client,
    };
    Ok(Router::new()
        .route("/customers/{customer}", put(customers::sign_up))
        .route("/customers/{customer}/cart", get(carts::show).post(carts::add))
        .route("/customers/{customer}/cart/{sku}", delete(carts::remove))
        .route("/customers/{customer}/orders/{order}", put(orders::check_out))
        .route("/products", get(products::list))
        .route("/products/{sku}", put(products::put))
        .route("/products/{sku}/photo", get(products::photo).put(products::put_photo))
        .with_state(shop))
}
