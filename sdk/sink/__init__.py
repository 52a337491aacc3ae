"""The implementation of `tallymq sink`, which applies a topic's messages to a database. Internal.

    message --(fields, values)--> parameters --(targets)--> statements --(handler, drivers)--> database

A sink is a batch handler of an ordinary consumer. Applying each message once and in key order is the job of the inbox.
"""
