"""Disk access for a node.

`disk` has the file interface that the log uses. `store` and `rocks` hold the applied state, under the keys defined in
`keys`. `data_directory` and `starts` lock the data directory and verify its identity.
"""
