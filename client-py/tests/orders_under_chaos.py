"""Runs the order service of examples/ under `shoal dev chaos`: no article may be lost or sold
twice. Part of the release tier.
"""

import collections
import random
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import datetime, timezone

from cluster import TIMEOUT
from dev import Dev
from orders import Orders, OutOfStock

from shoal_client import Client, ShoalError

STOCK = {"lamp": 20, "desk": 20, "chair": 20}
CUSTOMERS = ["ada", "bob", "eve", "joe"]
BEGAN = datetime.now(timezone.utc)


def shop(
    orders: Orders, customer: str, chaos: "subprocess.Popen[bytes]"
) -> collections.Counter[str]:
    """Places, pays and cancels orders until the faults end. Checks the customer's orders, and
    counts the outcomes.
    """
    dice, outcomes = random.Random(customer), collections.Counter[str]()
    paid: dict[str, int] = {}
    uncertain = set()
    while chaos.poll() is None:
        step = dice.choice(["place", "place", "pay", "cancel"]) if paid else "place"
        order_id = orders.new_id(BEGAN) if step == "place" else dice.choice(list(paid))
        try:
            if step == "place":
                items = [
                    {"sku": sku, "quantity": dice.randint(1, 3), "cents": 5}
                    for sku in dice.sample(list(STOCK), 2)
                ]
                orders.place(customer, order_id, items)
                paid[order_id] = 0
            elif step == "pay":
                assert orders.pay(customer, order_id, 1)
                paid[order_id] += 1
            else:
                assert orders.cancel(customer, order_id)
                del paid[order_id]
            outcomes[step] += 1
        except OutOfStock:
            outcomes["out of stock"] += 1
        except ShoalError as error:
            assert error.code in ("unknown", "conflict"), error
            outcomes[error.code] += 1
            if error.code == "unknown":
                uncertain.add(order_id)
                paid.pop(order_id, None)

    found = {
        str(row.key): row.value["paid_cents"]
        for row in orders.open_of(customer)
        if row.key not in uncertain
    }
    assert found == paid, (found, paid)
    return outcomes


def main(stack: ExitStack) -> None:
    dev = Dev(stack)
    services = [Orders(stack.enter_context(Client(dev.urls, timeout=TIMEOUT))) for _ in CUSTOMERS]
    orders = services[0]
    orders.set_up()
    for sku, quantity in STOCK.items():
        orders.restock(sku, quantity)

    chaos = dev.chaos(seed=1, duration="2m")
    with ThreadPoolExecutor(len(CUSTOMERS)) as pool:
        outcomes = sum(
            pool.map(shop, services, CUSTOMERS, [chaos] * len(CUSTOMERS)),
            collections.Counter[str](),
        )
    print(dict(outcomes))
    assert chaos.returncode == 0 and {"place", "pay", "cancel", "out of stock"} <= set(outcomes)

    articles = orders.in_stock(list(STOCK))
    assert min(articles.values()) >= 0, articles
    for row in orders.since(BEGAN):
        for item in row.value["items"]:
            articles[item["sku"]] += item["quantity"]
    assert articles == STOCK, articles


if __name__ == "__main__":
    with ExitStack() as resources:
        main(resources)
