//! A year of a session store, a shop and a chat, while nodes stay away or lose their disks.

use std::time::Duration;

use shoal_protocol::object::{Element, Value};

use super::*;

/// The keyspaces, and what the shop has sold.
struct Business {
    stage: Stage,
    sessions: KeyspaceId,
    shop: KeyspaceId,
    chat: KeyspaceId,
    sold: i64,
}

impl Business {
    /// Each day brings new keys, and ends those of a week before. The counter and the set stay.
    fn work(&mut self, day: u32) {
        let Self { stage, sessions, shop, chat, sold } = self;
        stage.write(*sessions, day..day + 1, Some(Duration::from_secs(1)));

        let cart = |day: u32| Element::Int(day.into());
        stage.visit(*shop, SOLD, &Operation::CounterAdd { by: 3 });
        *sold += 3;
        stage.visit(*shop, CARTS, &Operation::SetAdd { element: cart(day) });
        stage.visit(*chat, day, &Operation::Replace { value: Value::json("\"hello\"") });
        if let Some(old) = day.checked_sub(WEEK) {
            stage.visit(*shop, CARTS, &Operation::SetRemove { element: cart(old) });
            stage.visit(*chat, old, &Operation::Delete);
        }
    }
}

#[test]
fn the_bytes_of_a_session_store_a_shop_and_a_chat_stay_flat_for_a_year() {
    let (mut stage, shop) = cluster(5, USUAL);
    let sessions = stage.create_as("sessions", USUAL);
    let chat = stage.create_as("chat", USUAL);
    let mut business = Business { stage, sessions, shop, chat, sold: 0 };

    // In each month one node is away for a week. Every second one comes back with an empty disk.
    let days = MONTH * tier::count("months", [3, 3, 12]);
    let mut monthly_bytes = Vec::new();
    for day in 0..days {
        let month = day / MONTH;
        let date = day % MONTH;
        let node = 1 + month as usize % 4;
        match date {
            0 if month.is_multiple_of(2) => business.stage.act(Act::Crash(node)),
            0 => business.stage.act(Act::Wipe(node)),
            WEEK => business.stage.act(Act::Boot(node)),
            _ if date == MONTH - 1 => monthly_bytes.push(business.stage.sum("rows_bytes")),
            _ => {}
        }
        business.work(day);
        let today = business.stage.gc(0).today;
        while business.stage.gc(0).today == today {
            business.stage.pause(1);
        }
    }
    let Business { mut stage, sold, .. } = business;
    assert!(
        monthly_bytes.iter().all(|bytes| *bytes < monthly_bytes[1] * 5 / 4),
        "{monthly_bytes:?}"
    );

    let last_week = days - WEEK..days;
    assert_eq!(view(&mut stage, shop, SOLD), View::Counter(sold));
    assert_eq!(
        view(&mut stage, shop, CARTS),
        View::Set(last_week.clone().map(|day| Element::Int(day.into())).collect())
    );
    let messages = (0..days).filter(|day| view(&mut stage, chat, *day) != View::Absent);
    assert!(messages.eq(last_week));
}

const WEEK: u32 = 7;
const MONTH: u32 = 31;
/// The keys of the shop.
const SOLD: u32 = 0;
const CARTS: u32 = 1;
