"""From proposals to applied state.

`proposals` batches commands into entries and `timestamps` gives each entry its time. `replica` applies committed
entries to the store, whose format version is kept by `state_format`.
"""
