"""The web server: the status page, metrics for Prometheus, and `live` and `ready` for load balancers.

Start reading at `routes`, which defines the URL paths and their access rights; `server` is the listener. Only these two
modules, `metrics` and `waiting` need the `web` extra. `page/` is the code that the browser runs. It polls
`Node.overview` every two seconds while the page is visible. Extensions add routes, metrics and parts of the page, and
`page_files` assembles the page.

1. The status is cached in a `Reading`, so the node's cost of providing it does not grow with the number of clients.
2. The page's files are static. Values reach the browser as JSON, and the scripts insert them as text.
3. Only the extensions' routes change the cluster. The token is sent in a header that browsers never add automatically,
   so another site cannot use it.
"""
