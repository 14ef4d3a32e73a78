//! The JavaScript interface of the sandbox, for `npm/src/testing.js` and for the check of `traces`.

use js_sys::{Array, Uint8Array};
use shoal_protocol::object::Conflict;
use shoal_protocol::time::WallTime;
use wasm_bindgen::prelude::*;

/// Makes `super::Sandbox` available to JavaScript.
#[wasm_bindgen(js_name = Sandbox)]
#[derive(Debug)]
pub struct WebSandbox(super::Sandbox);

#[wasm_bindgen(js_class = Sandbox)]
impl WebSandbox {
    /// Creates an empty node. The arguments name the keyspaces that do not keep siblings.
    #[wasm_bindgen(constructor)]
    #[must_use]
    pub fn new(lww: Vec<String>, delete_wins: Vec<String>) -> Self {
        let with =
            |names: Vec<String>, conflict| names.into_iter().map(move |name| (name, conflict));
        Self(super::Sandbox::new(
            with(delete_wins, Conflict::DeleteWins).chain(with(lww, Conflict::Lww)).collect(),
        ))
    }

    /// Returns an array for each key of a keyspace: its collection, its name, and the parts of its
    /// reading.
    #[must_use]
    pub fn readings(&self, keyspace: &str, wall: f64) -> Array {
        let rows = self.0.readings(keyspace).map(|(place, object, conflict)| {
            let text = |text| JsValue::from_str(&String::from_utf8_lossy(text));
            let object = Uint8Array::from(&object.encode()[..]);
            Array::of5(
                &text(&place.collection),
                &text(&place.key),
                &object,
                &(conflict as u8).into(),
                &wall.into(),
            )
        });
        rows.collect()
    }

    /// Opens a connection and returns its number.
    pub fn open(&mut self) -> u32 {
        self.0.open()
    }

    pub fn close(&mut self, connection: u32) {
        self.0.close(connection);
    }

    /// Handles bytes from a client at the time `wall`, in milliseconds since 1970. Returns whether
    /// they follow the protocol.
    pub fn received(&mut self, connection: u32, bytes: &[u8], wall: f64) -> bool {
        self.0.received(connection, bytes, WallTime(wall as u64))
    }

    /// Returns the bytes to send on a connection.
    pub fn take(&mut self, connection: u32) -> Vec<u8> {
        self.0.take(connection).into()
    }

    /// Responds to every open watch with "no changes".
    pub fn lapse(&mut self) {
        self.0.lapse();
    }
}

/// Returns the sum of digests of a group of random histories, in hex.
#[wasm_bindgen]
#[must_use]
pub fn traces(group: u32) -> String {
    format!("{:032x}", crate::traces::group(group.into()))
}

/// Returns the bytes of a random object, the number of a `Conflict`, and the view as JSON.
#[wasm_bindgen]
#[must_use]
pub fn sample(seed: u32) -> Array {
    let conflict = [Conflict::Siblings, Conflict::Lww, Conflict::DeleteWins][seed as usize % 3];
    let (object, view) = crate::traces::sample(seed.into(), conflict);
    Array::of3(&Uint8Array::from(&object.encode()[..]), &(conflict as u8).into(), &view.into())
}
