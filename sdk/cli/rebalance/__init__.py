"""`tallymq cluster rebalance`. `model`, `leaders` and `planner` are pure; `reading` and `command` call the cluster."""
