"""Decides what to send to which node, and when to send it again. Nothing here does I/O.

Shape, from the top: `sessions` numbers a write, so that a repetition counts once. `retries` repeats
a request until there is a *verdict*: a result, or a refusal that no other attempt can change.
`balancer` chooses the node of each attempt, and `hedge` adds a second one if that is late. In an
`AsyncClient`, `batch` then joins the attempts of one iteration of the event loop. Source:
docs/design/requests.md#retries, and docs/design/requests.md#python-and-javascript.
"""
