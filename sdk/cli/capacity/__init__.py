"""`tallymq plan`: `model` has the arithmetic, `costs` its inputs, `sources` the nodes' speed, `trend` a forecast."""
