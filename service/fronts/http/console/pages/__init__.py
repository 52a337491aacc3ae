"""The console's pages. To add one, write a module with `ROUTES` and a template, and list it here.

- The cluster: `overview`, `cluster`, `connections` and `dependency_map`.
- Messaging: `topics`, `purge`, `groups`, `reset`, `retries`, `transactions`, `dead_letters` and
  `dead_letter_actions`.
- Finding a message: `messages`, `search` and `trace`.
- Access: `users`, `quotas` and `audit`.
"""

from tallymq.service.fronts.http.console.pages import (
    audit,
    cluster,
    connections,
    dead_letter_actions,
    dead_letters,
    dependency_map,
    groups,
    messages,
    overview,
    purge,
    quotas,
    reset,
    retries,
    search,
    topics,
    trace,
    transactions,
    users,
)
from tallymq.service.fronts.http.console.visit import Action, Page

ROUTES: tuple[Page | Action, ...] = (
    *overview.ROUTES,
    *dependency_map.ROUTES,
    *transactions.ROUTES,
    *search.ROUTES,
    *trace.ROUTES,
    *topics.ROUTES,
    *purge.ROUTES,
    *messages.ROUTES,
    *groups.ROUTES,
    *reset.ROUTES,
    *retries.ROUTES,
    *dead_letters.ROUTES,
    *dead_letter_actions.ROUTES,
    *cluster.ROUTES,
    *connections.ROUTES,
    *users.ROUTES,
    *quotas.ROUTES,
    *audit.ROUTES,
)

NAVIGATION = {
    "": "Overview",
    "map": "Dependency map",
    "transactions": "Transactions",
    "trace": "Trace a message",
    "topics": "Topics",
    "groups": "Groups",
    "dead-letters": "Dead letters",
    "cluster": "Cluster",
    "connections": "Connections",
    "users": "Users",
    "quotas": "Quotas",
    "audit": "Audit log",
}
"""The label of each section, by the path of its first page."""
