"""What every part of the client uses: settings, threads, and the encoding of records and bodies.

- Configuration: `settings`, `credential`, and `transport` for the kind of broker that an address names.
- Messages: `records` validates and encodes one, with `encoding` and `compression` for its body, and `decoding` reads a
  body into a type. `topics` and `times` validate other arguments.
- Optional packages: `optional` imports a library on first use, `extensions` reaches the layers above, and `kombu`
  registers the URL scheme for Celery.
- Blocking and async code: `flows` lets one generator serve both. `threads` runs blocking work, `mailbox` carries work
  to the event loop, and `tasks` and `callables` handle the application's functions.
- The process: `forks`, `process_one`, `gevent`, `clock` and `backoff`.
- Observability: `tracing` has the hooks and `spans` their implementation. `call_sites` warns once for a line of the
  application, `formats` writes values for people, and `metrics_server` serves /metrics and /health.
- Dead letters: `dead_letters` pages through a redrive or a deletion, and `dead_letter_counts` sums them by group.
"""
