"""The released import path of `tallymq._sqlalchemy.binding`."""

from tallymq._sqlalchemy.binding import *  # noqa: F403
