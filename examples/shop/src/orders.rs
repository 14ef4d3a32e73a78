//! The checkout: one transaction takes the items from the stock, and creates the order.

use std::collections::BTreeMap;
use std::time::SystemTime;

use axum::Json;
use axum::extract::{Path, State};
use rust_decimal::Decimal;
use serde::{Deserialize, Serialize};
use shoal_client::adapters::{cents, millis};
use shoal_client::{Patch, Transaction};
use uuid::Uuid;

use crate::Shop;
use crate::carts::Cart;
use crate::error::ShopError;
use crate::products::Product;

#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    customer: Uuid,
    items: BTreeMap<String, i64>,
    #[serde(rename = "cents", with = "cents")]
    total: Decimal,
    #[serde(with = "millis")]
    placed: SystemTime,
}

pub(crate) async fn check_out(
    State(shop): State<Shop>,
    Path((customer, id)): Path<(Uuid, Uuid)>,
) -> Result<Json<Order>, ShopError> {
    let read = shop.carts.document(customer)?.key().read().await?;
    let cart: Cart = read.document()?.unwrap_or_default();

    // The function runs again if another checkout changes one of the products meanwhile.
    let order =
        shop.client.try_transaction(async |tx| place(&shop, tx, customer, id, &cart).await).await?;

    // This removes only what was read. An item that another device has added since stays. A
    // repetition of an old checkout must not empty a new cart.
    if order.items == cart.items {
        read.delete().await?;
    }
    Ok(Json(order))
}

async fn place(
    shop: &Shop,
    tx: Transaction,
    customer: Uuid,
    id: Uuid,
    cart: &Cart,
) -> Result<Order, ShopError> {
    // A repeated request finds its order, and takes nothing from the stock.
    let key = shop.orders.versioned(id)?;
    if let Some(order) = tx.get::<Order>(&key).await? {
        return if order.customer == customer { Ok(order) } else { Err(ShopError::IdTaken) };
    }
    if cart.items.is_empty() {
        return Err(ShopError::Invalid("the cart is empty"));
    }

    let mut total = Decimal::ZERO;
    for (sku, &quantity) in &cart.items {
        let key = shop.products.versioned(sku)?;
        let product: Product = tx.get(&key).await?.ok_or(ShopError::NotFound)?;
        if i64::from(product.stock) < quantity {
            return Err(ShopError::SoldOut { sku: sku.clone() });
        }
        tx.patch(&key, Patch::new().add("stock", -quantity))?;
        total += product.price * Decimal::from(quantity);
    }

    let order = Order { customer, items: cart.items.clone(), total, placed: SystemTime::now() };
    tx.put(&key, &order)?;
    Ok(order)
}
