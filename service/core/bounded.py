"""A mapping for what is useful to remember, and safe to forget."""

from collections import OrderedDict


class Bounded[Key, Value]:
    """Keeps the `size_max` values that were put last."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._values: OrderedDict[Key, Value] = OrderedDict()

    def get(self, key: Key) -> Value | None:
        """Return a value, if it is still known."""
        return self._values.get(key)

    def pop(self, key: Key) -> Value | None:
        """Like `get`, and forget it."""
        return self._values.pop(key, None)

    def put(self, key: Key, value: Value) -> None:
        """Remember a value, if need be at the cost of the oldest."""
        self._values[key] = value
        self._values.move_to_end(key)
        if len(self._values) > self._size_max:
            self._values.popitem(last=False)
