"""Decorators that make one coroutine serve both the blocking and the asynchronous client.

The blocking driver never suspends, so its coroutines finish in one step without an event loop.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterator
from typing import Any, Concatenate, ParamSpec, Protocol, TypeVar, cast, overload

P = ParamSpec("P")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)


class Blocking:
    """Marks a class whose operations return their results."""


class Awaiting:
    """Marks a class whose operations return coroutines."""


class Operation(Protocol[P, T_co]):
    """The type of a method with `@operation`."""

    @overload
    def __get__(self, instance: Blocking, owner: Any, /) -> Callable[P, T_co]: ...
    @overload
    def __get__(
        self, instance: Awaiting, owner: Any, /
    ) -> Callable[P, Coroutine[Any, Any, T_co]]: ...


class Iteration(Protocol[P, T_co]):
    """The type of a method with `@iteration`."""

    @overload
    def __get__(self, instance: Blocking, owner: Any, /) -> Callable[P, Iterator[T_co]]: ...
    @overload
    def __get__(self, instance: Awaiting, owner: Any, /) -> Callable[P, AsyncIterator[T_co]]: ...


def finish(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine of the blocking client, and returns its result."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        return cast(T, stop.value)
    coroutine.close()
    raise TypeError("the blocking client cannot await: use connect_async")


def operation(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Operation[P, T]:
    """Makes a coroutine method block if its object is `Blocking`."""

    @functools.wraps(method)
    def call(self: object, /, *args: P.args, **kwargs: P.kwargs) -> object:
        coroutine = method(self, *args, **kwargs)
        return finish(coroutine) if isinstance(self, Blocking) else coroutine

    return cast("Operation[P, T]", call)


def iteration(method: Callable[Concatenate[Any, P], AsyncGenerator[T, None]]) -> Iteration[P, T]:
    """Makes an asynchronous generator method return an iterator if its object is `Blocking`."""

    @functools.wraps(method)
    def call(self: object, /, *args: P.args, **kwargs: P.kwargs) -> object:
        items = method(self, *args, **kwargs)
        return _blocking_iterator(items) if isinstance(self, Blocking) else items

    return cast("Iteration[P, T]", call)


def _blocking_iterator(items: AsyncGenerator[T, None]) -> Iterator[T]:
    try:
        while True:
            yield finish(items.asend(None))
    except StopAsyncIteration:
        return
    finally:
        finish(items.aclose())
