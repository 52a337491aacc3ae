"""Everyday database programs, which must behave in a block, a handler and a group as they do on the bare driver.

To run one driver or one program: `make catalogue ARGS="-k 'psycopg2 and savepoint'"`.

- With `WITH=connection`, a program may also fail loudly where that guard cannot see, and no class may change.
- `WITH=oldest` uses the oldest drivers that the extras allow, after `make oldest-drivers`.
- With `WITH=released`, what a released client ran like the bare driver must still run so. A refused program that 0.2.0
  ran so must do that with `guard=False`.
"""
