"""The implementation of `tallymq sink`, which applies a topic's messages to a database. Internal.

    database --(catalogs)--> column types --(targets, templates, destinations)--> a plan of typed statements
    message --(fields)--> values --(values: times, numbers, conversions)--> parameters --(handler, drivers)--> database

Where a value has two meanings, `readings` chooses by the options and by the settings of the `session`.

A sink is a batch handler of an ordinary consumer. Applying each message once and in key order is the job of the inbox.

`running` assembles the program. `column_types` describes a type, and `places` finds where a parameter stands in its
statement. `refusals` explains a failed statement. `identity` names the sink to the broker, and `metrics` counts its
messages.
"""
