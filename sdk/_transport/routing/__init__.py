"""The parts of `routes.Routes`, which is their only user.

`tables` holds the leaders and the topics, and `path` the addresses of the nodes. `requests` asks a server for routes,
`refresh` lets callers share one round of requests, and `outage_log` warns when no server answers.
"""
