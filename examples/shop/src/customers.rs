//! Customers, each with an e-mail address that no other has.
//!
//! A query cannot prove that an address is free. So the address is a key of its own, which is
//! created together with the customer.

use axum::Json;
use axum::extract::{Path, State};
use serde::{Deserialize, Serialize};
use shoal_client::{Action, Error};
use uuid::Uuid;

use crate::Shop;
use crate::error::ShopError;

#[derive(Serialize, Deserialize)]
pub(crate) struct Customer {
    name: String,
    email: String,
}

pub(crate) async fn sign_up(
    State(shop): State<Shop>,
    Path(id): Path<Uuid>,
    Json(customer): Json<Customer>,
) -> Result<(), ShopError> {
    let email = customer.email.to_lowercase();
    let actions = [
        Action::put(&shop.emails.versioned(&email)?, &id)?.if_absent(),
        Action::put(&shop.customers.versioned(id)?, &customer)?.if_absent(),
    ];
    match shop.client.commit(actions).await {
        Ok(_) => Ok(()),
        Err(Error::Refused(_)) => match shop.emails.get(&email).await? {
            // The request is a repetition of one that has succeeded.
            Some(owner) if owner == id => Ok(()),
            Some(_) => Err(ShopError::EmailTaken),
            None => Err(ShopError::IdTaken),
        },
        Err(error) => Err(error.into()),
    }
}
