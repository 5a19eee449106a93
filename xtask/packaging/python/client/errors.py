"""The exceptions of the client. Each carries a SQLSTATE."""

from __future__ import annotations


class Error(Exception):
    """A failed statement or connection. Match on `sqlstate`, because messages can change."""

    def __init__(
        self, sqlstate: str, message: str, detail: str | None = None, hint: str | None = None
    ) -> None:
        super().__init__(sqlstate, message, detail, hint)
        self.sqlstate = sqlstate
        self.message = message
        self.detail = detail
        self.hint = hint

    def __str__(self) -> str:
        notes = (("DETAIL", self.detail), ("HINT", self.hint))
        lines = [f"{label}: {text}" for label, text in notes if text]
        return "\n".join([f"{self.message} (SQLSTATE {self.sqlstate})", *lines])


class TransactionConflict(Error):
    """40001 or 40P01: the transaction was rolled back, and a retry is safe."""


class PartialCommit(Error):
    """CX001: only some shards committed. `detail` has the outcome on each shard."""


class UnknownCommit(Error):
    """40003: the writes may be committed. Read the rows back before a retry."""


class ConnectionFailure(Error):
    """The client could not connect, or lost its connection while no commit was in progress."""


_CLASSES: dict[str, type[Error]] = {
    "40001": TransactionConflict,
    "40P01": TransactionConflict,
    "40003": UnknownCommit,
    "CX001": PartialCommit,
}


def error_class(sqlstate: str) -> type[Error]:
    """Returns the exception class for an error that the server reported."""
    return _CLASSES.get(sqlstate, Error)
