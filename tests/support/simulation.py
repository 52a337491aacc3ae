"""The shape of a simulated run that is short enough for a test."""

from tests.simulator.shape import SECOND_US, Shape

SHORT = Shape(chaos_us=6 * SECOND_US, producers=3, consumers=2, think_us=600_000)
