"""Runs statements on a pool of connections or in a transaction, and decides what is retried."""

from __future__ import annotations

import random
import select
from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import asynccontextmanager, suppress
from typing import Any, Protocol, TypeVar

import psycopg
from psycopg.pq import TransactionStatus

from .drivers import Driver
from .errors import ConnectionFailure, Error, TransactionConflict, UnknownCommit, error_class
from .statements import Result, Statement

T = TypeVar("T")

ATTEMPTS = 10
_FIRST_PAUSE_SECONDS = 0.01
_PAUSE_SECONDS_MAX = 1.0


class Session(Protocol):
    """The place where the statements of a client, keyspace or collection run."""

    async def run(self, statement: Statement) -> Result:
        """Runs one statement."""

    async def attempt(self, statement: Statement, tolerated: Container[str]) -> bool:
        """Runs one statement. After a tolerated SQLSTATE, undoes the statement and returns false."""

    async def atomically(self, body: Callable[[Session], Awaitable[T]]) -> T:
        """Runs `body` in the current transaction, or else in a new transaction with retries."""


class Pool:
    """Lends each statement or transaction its own connection, so that callers can share a client."""

    def __init__(self, driver: Driver, timeout: float) -> None:
        self._driver = driver
        self._timeout = timeout
        # `pop` and `append` are atomic, so threads need no lock.
        self._idle: list[Any] = []
        self._is_closed = False

    async def open(self) -> None:
        """Opens the first connection, to report a wrong address or password early."""
        async with self._connection():
            pass

    async def close(self) -> None:
        """Closes the idle connections now, and the others when their statements end."""
        self._is_closed = True
        while (connection := self._pop_idle()) is not None:
            await self._driver.close(connection)

    async def run(self, statement: Statement) -> Result:
        async with self._connection() as connection:
            may_commit = not statement.is_read_only
            result = await _execute(self._driver, connection, statement, may_commit)
            if connection.info.transaction_status != TransactionStatus.IDLE:
                message = "the statement left a transaction open, which was rolled back"
                raise Error("25001", message, hint="Use the client's method transaction().")
            return result

    async def attempt(self, statement: Statement, tolerated: Container[str]) -> bool:
        try:
            await self.atomically(lambda session: session.run(statement))
        except Error as error:
            if error.sqlstate not in tolerated:
                raise
            return False
        return True

    async def atomically(
        self, body: Callable[[Session], Awaitable[T]], begin: str = "BEGIN", attempts: int = ATTEMPTS
    ) -> T:
        pause = _FIRST_PAUSE_SECONDS
        while True:
            attempts -= 1
            async with self._connection() as connection:
                transaction = _Transaction(self._driver, connection)
                try:
                    return await transaction.complete(begin, body)
                except Error as error:
                    if attempts == 0 or not transaction.allows_retry_after(error):
                        raise
            # Random pauses keep the same transactions from colliding again.
            await self._driver.sleep(random.uniform(pause / 2, pause))
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)

    @asynccontextmanager
    async def _connection(self) -> AsyncIterator[Any]:
        if not await self._driver.acquire_slot(self._timeout):
            message = f"could not get a connection: all were in use for {self._timeout} s"
            raise ConnectionFailure("08001", message, hint="Raise max_connections or pool_timeout.")
        try:
            connection = await self._reuse_or_connect()
            try:
                yield connection
            except Error as error:
                # A prepared statement whose result type has changed would fail on every call.
                if error.sqlstate == "0A000" and error.message.startswith("cached plan"):
                    await self._driver.close(connection)
                raise
            finally:
                if connection.info.transaction_status == TransactionStatus.IDLE:
                    self._idle.append(connection)
                else:
                    await self._driver.close(connection)
                if self._is_closed:
                    await self.close()
        finally:
            self._driver.release_slot()

    async def _reuse_or_connect(self) -> Any:
        if self._is_closed:
            raise ConnectionFailure("08003", "the client is closed")
        while (connection := self._pop_idle()) is not None:
            # The server closes idle connections when it stops. A write on such a connection would
            # have to be reported as an unknown commit.
            poll = select.poll()
            poll.register(connection.fileno(), select.POLLIN)
            if not poll.poll(0):
                return connection
            await self._driver.close(connection)
        try:
            return await self._driver.connect()
        except psycopg.Error as error:
            raise ConnectionFailure(error.sqlstate or "08001", str(error).strip()) from error

    def _pop_idle(self) -> Any:
        try:
            return self._idle.pop()
        except IndexError:
            return None


class _Transaction:
    """One attempt of a transaction."""

    def __init__(self, driver: Driver, connection: Any) -> None:
        self._driver = driver
        self._connection = connection
        # The body may start tasks or threads, whose statements must not overlap with COMMIT.
        self._lock = driver.new_lock()
        self._has_ended = False
        # The error that aborted the transaction, even if the body has caught it.
        self._failure: Error | None = None

    async def complete(self, begin: str, body: Callable[[Session], Awaitable[T]]) -> T:
        """Begins, runs the body, and commits."""
        try:
            await self.run(Statement(begin))
            result = await body(self)
            if self._failure:
                raise self._failure
            self._check_open()
        except Exception:
            self._has_ended = True
            # If this fails, the pool closes the connection, which also rolls back.
            with suppress(Error):
                await self._end("ROLLBACK")
            raise
        finally:
            self._has_ended = True
        try:
            reply = await self._end("COMMIT")
        except Error as error:
            self._failure = error
            raise
        # COMMIT reports no error for an aborted transaction, as after a cancelled statement.
        if reply.tag != "COMMIT":
            raise Error("25P02", "could not commit: a statement of the transaction has failed")
        return result

    def allows_retry_after(self, error: Error) -> bool:
        """True if a conflict aborted this transaction, and `error` is that conflict or its effect."""
        is_effect = error is self._failure or error.sqlstate == "25P02"
        return isinstance(self._failure, TransactionConflict) and is_effect

    async def run(self, statement: Statement) -> Result:
        async with self._lock:
            return await self._run_locked(statement)

    async def attempt(self, statement: Statement, tolerated: Container[str]) -> bool:
        # The rollback must not undo a statement of another task.
        async with self._lock:
            await self._run_locked(Statement("SAVEPOINT cortexdb_attempt"))
            has_succeeded = True
            try:
                await self._run_locked(statement)
            except Error as error:
                if error.sqlstate not in tolerated:
                    raise
                has_succeeded = False
                await self._run_locked(Statement("ROLLBACK TO cortexdb_attempt"))
            await self._run_locked(Statement("RELEASE cortexdb_attempt"))
            return has_succeeded

    async def _run_locked(self, statement: Statement) -> Result:
        self._check_open()
        if statement.is_from_caller and statement.ends_transaction():
            self._has_ended = True
            message = "a statement cannot end the transaction, which is therefore rolled back"
            raise Error("2D000", message, hint="Return to commit, or raise to roll back.")
        try:
            result = await _execute(self._driver, self._connection, statement, False)
        except Error as error:
            status = self._connection.info.transaction_status
            if status != TransactionStatus.INTRANS:
                self._failure = self._failure or error
            if status == TransactionStatus.IDLE:
                # Further statements would each commit on their own.
                self._has_ended = True
            raise
        # After a failure, only ROLLBACK succeeds. With a savepoint, the transaction continues.
        self._failure = None
        if self._connection.info.transaction_status == TransactionStatus.IDLE:
            self._has_ended = True
            message = "a statement has ended the transaction, and may have committed"
            raise UnknownCommit("40003", message)
        return result

    async def atomically(self, body: Callable[[Session], Awaitable[T]]) -> T:
        return await body(self)

    async def _end(self, command: str) -> Result:
        async with self._lock:
            may_commit = command == "COMMIT"
            return await _execute(self._driver, self._connection, Statement(command), may_commit)

    def _check_open(self) -> None:
        if self._has_ended:
            raise Error("25P01", "the transaction has ended")


async def _execute(
    driver: Driver, connection: Any, statement: Statement, may_commit: bool
) -> Result:
    """Runs a statement, and converts the errors of psycopg."""
    try:
        return await driver.execute(connection, statement)
    except psycopg.Error as error:
        if error.sqlstate is None and str(error).startswith("cannot adapt type"):
            name = str(error).split("'")[1]
            raise TypeError(f"could not encode a parameter of type {name}") from error
        raise _converted(error, connection.closed, may_commit) from error


def _converted(error: psycopg.Error, is_closed: bool, may_commit: bool) -> Error:
    report = error.diag
    message = report.message_primary or str(error).strip()
    has_no_reply = error.sqlstate is None and isinstance(error, psycopg.OperationalError)
    is_lost = is_closed or has_no_reply or report.severity_nonlocalized in ("FATAL", "PANIC")
    if is_lost and may_commit and error.sqlstate != "CX001":
        return UnknownCommit(
            "40003",
            f"the connection was lost, and the outcome of the commit is unknown: {message}",
            hint="Read the rows back before you retry.",
        )
    if is_lost and not may_commit:
        return ConnectionFailure(error.sqlstate or "08006", message)
    # Without a SQLSTATE, psycopg could not convert a parameter or a result.
    sqlstate = error.sqlstate or "22000"
    hint = report.message_hint
    if sqlstate == "42883" and "vector" in message and "[]" in message:
        hint = "A list is an SQL array. Pass a NumPy array, or cast the parameter: $1::vector."
    return error_class(sqlstate)(sqlstate, message, report.message_detail, hint)
