"""Everyday database programs, which must behave in a block, a handler and a group as they do on the bare driver.

To run one driver or one program: `make catalogue ARGS="-k 'psycopg2 and savepoint'"`.
"""
