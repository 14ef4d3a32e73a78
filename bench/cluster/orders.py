"""Generates orders of a shop: JSON of about 1 KB under random UUIDs.

Each order has two more UUIDs, a telephone number, two times, two to seven of 200,000 articles, and
words whose frequencies follow Zipf's law. The same number and version always give the same order.
"""

import functools
import hashlib
import random
import struct


def key(number):
    return uuid(hashlib.blake2b(b"%d" % number, digest_size=16).digest())


def order(number, version=0):
    words, articles, times = vocabulary()
    noise = hashlib.shake_128(b"%d.%d" % (number, version)).digest(148)
    phone, status, created, updated, house, postal_code, total, items_count, note_count, *items = (
        struct.unpack_from("<16I", noise, 32)
    )
    first, last, mailbox, host, street, city, *note = [
        words[index] for index in struct.unpack_from("<26H", noise, 96)
    ]
    items = ",".join([articles[item % len(articles)] for item in items[: 2 + items_count % 6]])
    return (
        f'{{"customer":{{"id":"{uuid(noise[:16])}","name":"{first} {last}","email":"{mailbox}@{host}.example","phone":"+49{phone}"}},'
        f'"status":"{("paid", "shipped", "open")[status % 3]}",'
        f'"created_at":"{times[created % len(times)]}","updated_at":"{times[updated % len(times)]}",'
        f'"shipping_address":{{"street":"{street} {house % 200}","city":"{city}","postal_code":"{postal_code % 99999:05}","country":"DE"}},'
        f'"items":[{items}],"payment":{{"method":"card","transaction":"{uuid(noise[16:32])}","currency":"EUR","total":{total % 99999}}},'
        f'"note":"{" ".join(note[: note_count % 20])}"}}'
    )


def uuid(noise):
    digits = noise.hex()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[13:16]}-{digits[16:20]}-{digits[20:]}"


@functools.cache
def vocabulary():
    """Returns 65,536 words with repetitions, the articles, and the times."""
    draw = random.Random(1).random
    below = lambda bound: int(draw() * bound)
    distinct = [
        "".join("bcdfghklmnprstvw"[below(16)] + "aeiou"[below(5)] for _ in range(2 + below(3)))
        for _ in range(1 << 13)
    ]
    words = [distinct[below(1 << below(14))] for _ in range(1 << 16)]
    word = lambda: words[below(len(words))]
    articles = [
        f'{{"sku":"SKU-{number:06}","title":"{word()} {word()} {word()}","quantity":{1 + below(4)},'
        f'"unit_price":{below(300)}.{below(100):02},"tax_rate":0.19}}'
        for number in range(200_000)
    ]
    times = [
        f"2026-{1 + below(12):02}-{1 + below(28):02}T{below(24):02}:{below(60):02}:{below(60):02}Z"
        for _ in range(200_000)
    ]
    return words, articles, times
