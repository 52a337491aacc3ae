"""The secret order of sequence numbers."""

from tallymq._produce.sequences import Shuffle


def test_a_shuffle_repeats_no_number_and_differs_from_every_other():
    numbers = [*range(2_000), *range(0, 1 << 32, 1 << 21)[1:], (1 << 32) - 1]
    first, second = ([*map(Shuffle().of, numbers)] for _ in range(2))
    assert len(set(first)) == len(numbers)
    assert all(0 <= each < 1 << 32 for each in first)
    assert first[:4] != second[:4]
