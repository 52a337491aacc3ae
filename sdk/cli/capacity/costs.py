"""Everything that `tallymq plan` knows from measurements, each with the command that measures it again.

A time in us is CPU time on the reference machine, which has virtual AMD EPYC cores. `sources` scales all of them by one
factor to the user's nodes, so after a measurement on another machine, keep their ratios.
"""

# A follower's time for each message, with 256 concurrent callers of the SDK. A leader takes twice as much. Larger
# messages also make for more group commits, so it is not linear. `python -m benchmarks.capacity --fit` prints both.
SIZES_BYTES = (64, 1024, 8192)
MESSAGE_US = {"transactions": (15.6, 26.0, 93.6), "publish": (10.2, 12.6, 45.4)}
DELIVERY_US = (26.3, 25.8, 42.9)

# What a message adds for a follower if it shares no frame. It is a quarter of the rise in `server_cpu_us` from
# `tallymq bench KIND --in-flight 256` to `--clients 128 --in-flight 128`, which `--fit` prints too.
LONE_US = {"transactions": 280.0, "publish": 167.0}
LONE_DELIVERY_US = LONE_US["transactions"]
"""An estimate: a lease and an acknowledgement are two commands too."""
CLIENT_FRAMES_PER_S = 100
"""A client that sends more messages than this puts several into a frame, since a busy leader takes 10 ms to answer."""

# The time for a row of 1 KiB while a relay drains a backlog, as a multiple of the three nodes' time for a plain publish
# of that size. `python -m benchmarks.capacity --fit-outbox` prints both.
OUTBOX_NODES_RATIO = 1.17
OUTBOX_SHIPPER_RATIO = 2.15

# The nodes' time in ms for a transaction with 1, 2 and 3 topics, by whether they are on one shard. Only the ratios are
# used. From the Python SDK with 16 callers, and with one, as in `python -m benchmarks.transfers.topics`. Two topics on
# one shard are interpolated.
SHARED_TOPICS_MS = {False: (2.6, 10.4, 17.2), True: (2.6, 6.25, 9.9)}
LONE_TOPICS_MS = {False: (9.3, 31.5, 42.2), True: (9.3, 11.5, 13.7)}

# The rate of one cluster, as a share of that of the same nodes in separate clusters of three. Each value is the mean of
# the runs without keys in benchmarks/results/scale_out/rounds.json, from `python -m benchmarks.scale_out`.
MEASURED_NODES = (3, 6, 9, 15)
SHARED_EFFICIENCY = (1.0, 0.88, 0.88, 0.83)
LONE_EFFICIENCY = (1.0, 0.97, 0.86, 0.71)

# `python -m benchmarks.capacity` compares the disk use that follows from these with real runs.
RECORD_BYTES = 20
"""Log and store space per message besides its content."""
PADDING_BYTES_PER_MESSAGE = 10_000
"""The log pads each group commit to 4 KiB, and a lone message takes two or three group commits."""
PADDING_BYTES_PER_S = 1_200_000
"""The padding of a node that commits as often as it can. It falls as the node gets busier and its batches grow."""
PADDING_SHARE_MIN = 0.3
