"""`tallymq bench`: `load` generates the load, `processes` runs it, and `nodes` reads what it cost the nodes."""
