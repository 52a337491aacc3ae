"""SQLAlchemy's asyncio classes, or placeholders if they cannot be imported.

From 2.1 on they need greenlet. Without it no instance can exist, and blocking sessions must still work.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import (
        AsyncConnection,
        AsyncSession,
        async_scoped_session,
        async_session,
        async_sessionmaker,
    )
else:
    try:
        from sqlalchemy.ext.asyncio import (
            AsyncConnection,
            AsyncSession,
            async_scoped_session,
            async_session,
            async_sessionmaker,
        )
    except ImportError:

        class AsyncConnection:
            """A placeholder for isinstance()."""

        class AsyncSession:
            """A placeholder for isinstance()."""

        class async_scoped_session:  # noqa: N801 - SQLAlchemy's name
            """A placeholder for isinstance()."""

        class async_sessionmaker:  # noqa: N801 - SQLAlchemy's name
            """A placeholder for isinstance()."""

        def async_session(_session: object) -> None:
            """No session belongs to an AsyncSession."""


__all__ = ["AsyncConnection", "AsyncSession", "async_scoped_session", "async_session", "async_sessionmaker"]
