"""Everyday database programs, which must behave in a block, a handler and a group as they do on the bare driver.

To run one driver or one program: `make catalogue ARGS="-k 'psycopg2 and savepoint'"`.

- `WITH=oldest` uses the oldest drivers that the extras allow, after `make oldest-drivers`.
- With `WITH=released`, a refused program that the last release ran like the bare driver, with `guard=False`, must
  still run so.
"""
