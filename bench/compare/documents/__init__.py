"""`bench/compare/run --documents`: Shoal beside MongoDB, through their Python drivers.

`dataset` draws the documents, `stores` makes each request in the terms of either store, and
`workloads` lists what is measured. `measuring` runs the rounds, and `report` prints them.
"""
