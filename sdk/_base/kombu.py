"""Makes `tally://` known to kombu, so that Celery needs only `broker_url`.

kombu takes a URL's scheme only from its own table, and has no entry points for transports. It does load those for
serializers when it is imported, so this module is declared as one. It is loaded in every program that uses kombu,
while kombu is still half imported, and so must import nothing else.
"""

from kombu.transport import TRANSPORT_ALIASES

SCHEME = "tally"
TRANSPORT_ALIASES.setdefault(SCHEME, "tallymq.celery.transport:Transport")

NO_SERIALIZER = (None, None, "application/x-tallymq-none")
"""The arguments of `kombu.serialization.register`: neither an encoder nor a decoder."""
