"""The server process: builds the parts of a node or a gateway, starts them and stops them.

Start with `node`, and then read `wiring`.

- Programs: `node_program`, `gateway_program`, `recover_program` and `restore_program`. `program` has the exit codes,
  the event loop and the signals.
- Starting: `preflight` checks the machine, `ownership` the access to the data, and `open_files` the limit on
  descriptors. `announcements` prints the state.
- Running: `node` and `gateway` share `serving`. Each starts its `components` in order, and stops them in reverse.
- Building: `wiring` connects `access`, `data_path`, `administration`, `controllers` and `features`. `fronts` builds the
  protocols, and `gauges` the metrics that are computed at each scrape.
- Events: parts subscribe to `events`, and get other nodes' messages from `peer_dispatch`.
- `--processes`: the `supervisor` runs the nodes of a `local_cluster`, and `aggregation` combines their metrics.
"""
