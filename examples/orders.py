"""The storage of an order service. Start `shoal dev`, then:

    pip install ./client-py
    python3 examples/orders.py

Each customer has a collection, and each order is a document in it. So the orders spread over all nodes, and a query about one
customer goes to one set of replicas. A key begins with the time of its order, so a range of keys is a range of time.
"""

import secrets
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from typing import Any

from shoal_client import Address, Client, Document, Operation, Page, ShoalError

KEYSPACE = "orders"


def timestamp(time: datetime) -> str:
    """Returns a time as text that sorts in the order of time."""
    return time.astimezone(timezone.utc).strftime("%Y-%m-%dT%H:%M:%SZ")


class Orders:
    def __init__(self, shoal: Client) -> None:
        self.shoal = shoal

    def set_up(self) -> None:
        """Creates the keyspace and its indexes, unless they exist."""
        try:
            # With `delete_wins`, a late patch cannot bring back a part of a deleted order.
            self.shoal.create_keyspace(KEYSPACE, conflict="delete_wins")
        except ShoalError as error:
            if error.code != "keyspace_exists":
                raise
        self.shoal.create_index(KEYSPACE, ["status", "placed_at"], wait=True)
        self.shoal.create_index(KEYSPACE, "placed_at", across=True, wait=True)

    def place(self, customer: str, items: list[dict[str, Any]], now: datetime) -> str:
        """Stores an order with its items in one write, and returns its id."""
        order_id = f"{timestamp(now)}-{secrets.token_hex(8)}"
        cents = sum(item["cents"] * item["quantity"] for item in items)
        order = {"status": "open", "placed_at": timestamp(now), "items": items, "cents": cents, "paid_cents": 0}
        self.shoal.put_document(Address(KEYSPACE, customer, order_id), order)
        return order_id

    def pay(self, customer: str, order_id: str, cents: int) -> None:
        """Records a payment. Concurrent payments add up, and the client's retries count once."""
        self.shoal.patch(Address(KEYSPACE, customer, order_id), {"paid_cents": Operation.counter_add(cents)})

    def ship(self, customer: str, order_id: str, parcel: str) -> None:
        """Changes two fields. A reader sees both changes or neither."""
        self.shoal.patch(Address(KEYSPACE, customer, order_id), {"status": "shipped", "parcel": parcel})

    def delete(self, customer: str, order_id: str) -> None:
        self.shoal.delete(Address(KEYSPACE, customer, order_id))

    def open_of(self, customer: str) -> Iterator[Document]:
        """Yields the open orders of a customer, the oldest first, by the index of `status` and `placed_at`."""
        return self.shoal.find(Address(KEYSPACE, customer), where={"status": "open"}, order="placed_at")

    def owed_cents(self, customer: str) -> int:
        """Returns what a customer has yet to pay. The nodes add up the orders, and send only the sums."""
        sums = self.shoal.aggregate(Address(KEYSPACE, customer), sum=["cents", "paid_cents"]).sum
        return int(sums["cents"] - sums["paid_cents"])

    def history(self, customer: str, since: datetime, limit: int, cursor: str | None = None) -> Page[Document]:
        """Returns a page of a customer's orders, the newest first. Put its cursor into the link to the next page."""
        return self.shoal.find_page(Address(KEYSPACE, customer), from_=timestamp(since), reverse=True, limit=limit, cursor=cursor)

    def since(self, time: datetime) -> Iterator[Document]:
        """Yields the orders of all customers, by the index of `placed_at`. This asks all partitions, so it is meant for reports."""
        return self.shoal.find(KEYSPACE, where={"placed_at": {"ge": timestamp(time)}}, order="placed_at")


def main(shoal: Client) -> None:
    def show(title: str, rows: Iterator[Document] | list[Document]) -> None:
        print(title)
        for row in rows:
            order = row.value
            print(" ", order["placed_at"][:10], row.collection, order["status"], f"paid {order['paid_cents']} of {order['cents']}")

    orders = Orders(shoal)
    orders.set_up()
    monday, tuesday, wednesday, thursday = (datetime(2026, 3, 2, tzinfo=timezone.utc) + timedelta(days) for days in range(4))
    lamps = [{"sku": "lamp", "quantity": 2, "cents": 1500}]

    shipped, paid, _ = (orders.place("ada", lamps, day) for day in (monday, tuesday, thursday))
    _, deleted = (orders.place("bob", lamps, day) for day in (wednesday, thursday))
    orders.ship("ada", shipped, "P-1")
    orders.pay("ada", paid, 1000)
    orders.pay("ada", paid, 2000)
    orders.delete("bob", deleted)

    show("Orders since Tuesday:", orders.since(tuesday))
    show("Open orders of Ada:", orders.open_of("ada"))
    print("Ada owes", orders.owed_cents("ada"))
    page = orders.history("ada", monday, limit=2)
    show("History of Ada:", page.rows)
    while page.cursor:
        page = orders.history("ada", monday, limit=2, cursor=page.cursor)
        show("Next page:", page.rows)


if __name__ == "__main__":
    with Client("http://127.0.0.1:7400,http://127.0.0.1:7401,http://127.0.0.1:7402") as client:
        main(client)
