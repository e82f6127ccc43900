"""Locks and leadership on DynamoDB. It needs Python 3.9 and the program `dynamo-elector`. All times are seconds.

    elector = Elector()  # starts a sidecar of its own; Elector("unix:/run/elector.sock") uses a shared one
    with elector.lock("customer/7", wait=5) as lock:
        lock.ensure(1.0)
        charge(7, fence=lock.fencing_token)

This is one file, so that it can be copied into a project. Its parts, each of which uses only those before it: errors,
the way to a sidecar, the rules of a lease, the classes for threads, and those for asyncio.

Licensed under Apache-2.0 or MIT, at your option.
"""

# asyncio is imported where it is used. It imports ssl, which breaks if that happens before gevent has patched it.

from __future__ import annotations

import _thread
import atexit
import contextlib
import functools
import inspect
import json
import logging
import math
import os
import random
import shutil
import socket
import subprocess
import sys
import threading
import time
import types
import urllib.parse
import weakref
from collections.abc import Awaitable, Callable, Generator
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, TypeVar, Union

if TYPE_CHECKING:
    import asyncio

__all__ = ["AsyncElector", "AsyncLeader", "AsyncLease", "Elector", "Leader", "Lease"]
__all__ += ["Busy", "ElectorError", "Lost", "Unavailable"]

_log = logging.getLogger("dynamo_elector")
_T = TypeVar("_T")


class ElectorError(Exception):
    """A request was refused. Unless this is one of the errors below, asking again does not help."""


class Busy(ElectorError):
    """The time to wait is over. `holder` names the sidecar that holds the lease, if one does."""

    def __init__(self, message: str, holder: str | None = None) -> None:
        super().__init__(message)
        self.holder = holder


class Unavailable(ElectorError):
    """The sidecar or the table did not serve the request. It may later."""


class Lost(ElectorError):
    """The lease is over, or too little of it is left. Another process may hold it."""


# --- The way to a sidecar

_CLOCK = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
_forks = 0


def _now() -> float:
    """A lease runs on while the machine is suspended, so this clock does too, on Linux and macOS."""
    return time.monotonic() if _CLOCK is None else time.clock_gettime(_CLOCK)


def _process() -> tuple[int, int]:
    """The id tells of forks that bypass Python. The count tells of a child that has the id of an ancestor."""
    return os.getpid(), _forks


class _Gate:
    """Opens once. Unlike an `Event`, it survives a KeyboardInterrupt at any moment, and a finalizer may open it."""

    def __init__(self) -> None:
        self.is_open, self._closed = False, threading.Lock()
        self._closed.acquire()

    def open(self, *_: object) -> None:
        self.is_open = True
        with contextlib.suppress(RuntimeError):  # It is open already.
            self._closed.release()

    def wait(self, seconds: float) -> bool:
        end = _now() + seconds
        while not self.is_open and (left := end - _now()) > 0:
            # In pieces, because an interrupted waiter fails to wake the next one.
            if self._closed.acquire(timeout=min(left, 1)):
                self.open()
        return self.is_open


def _receive(connection: socket.socket, process: tuple[int, int]) -> bytes:
    """Under gevent a forked child goes on with its parent's waits. It must not take what is sent to the parent."""
    connection.recv(1, socket.MSG_PEEK)
    if _process() != process:
        raise ConnectionAbortedError("this process was forked meanwhile")
    return connection.recv(65536)


def _pinned(path: str, longest: float = math.inf) -> str:
    """Once a file was found, `chdir` does not change which one is meant."""
    if os.path.isabs(path) or not os.path.exists(path):
        return path
    absolute = os.path.join(os.getcwd(), path)
    return absolute if len(os.fsencode(absolute)) <= longest else path


class _Shared:
    """A sidecar that somebody else has started."""

    failure: ElectorError | None = None

    def __init__(self, address: str, token_file: str | os.PathLike[str] | None) -> None:
        self.label = f"the sidecar at {address}"
        self._token_file = None if token_file is None else _pinned(os.fspath(token_file))
        self._peer: str | tuple[str, int] = address.removeprefix("unix:")
        if not address.startswith("unix:"):
            url = urllib.parse.urlsplit("//" + address.removeprefix("http://"))
            if not url.hostname or not url.port:
                raise ValueError(f"the address {address!r} is neither unix:PATH nor HOST:PORT")
            self._peer = (url.hostname, url.port)
        self.peer()

    def sidecar(self, _user: object) -> _Shared:
        return self

    def peer(self) -> str | tuple[str, int]:
        if isinstance(self._peer, str):
            self._peer = _pinned(self._peer, longest=103)  # what fits into the address of a socket
        return self._peer

    def headers(self) -> str:
        if self._token_file is None:
            return ""
        self._token_file = _pinned(self._token_file)
        return f"Authorization: Bearer {Path(self._token_file).read_text('utf-8-sig').strip()}\r\n"


def _program() -> str:
    """The one that was installed with this module, even if its environment is not activated. Else the one on PATH."""
    here, folders = Path(__file__).absolute(), []
    if here.name == "__init__.py":
        packages = here.parents[1]
        is_prefix = packages.name in ("site-packages", "dist-packages") and len(packages.parents) > 2
        folders = [str((packages.parents[2] if is_prefix else packages) / "bin")]
    program = shutil.which("dynamo-elector", path=os.pathsep.join([*folders, *os.get_exec_path()]))
    if program is None:
        places = " or ".join([*folders, "on PATH"])
        raise ElectorError(f"there is no executable dynamo-elector {'in ' * len(folders)}{places}: install it, or "
                           "give the address of a sidecar")  # fmt: skip
    return program


class _Child:
    """A sidecar of this process. One thread starts it, passes its log on, and reaps it."""

    label = "the own sidecar"

    def __init__(self, variables: dict[str, str]) -> None:
        #: Why it serves no more.
        self.failure: ElectorError | None = None
        #: The leases and waits that need it.
        self.users: weakref.WeakSet[Any] = weakref.WeakSet()
        self.reaped = _Gate()
        self._socket: str | None = None
        self._last_error = ""
        self._channel, theirs = socket.socketpair()
        self._channel.settimeout(None)
        _thread.start_new_thread(self._run, (theirs, variables, _process()))

    def peer(self) -> str | None:
        """None while it starts."""
        return self._socket

    def headers(self) -> str:
        return ""

    def dismiss(self) -> None:
        """It ends when it has released all that it holds."""
        with contextlib.suppress(OSError):  # It has ended.
            self._channel.shutdown(socket.SHUT_WR)

    def _run(self, theirs: socket.socket, variables: dict[str, str], process: tuple[int, int]) -> None:
        try:
            with self._channel:
                with theirs:
                    if _process() != process:
                        return
                    child = self._start(theirs.fileno(), variables)
                rest = b""
                with contextlib.suppress(ConnectionError):
                    while chunk := _receive(self._channel, process):
                        *lines, rest = (rest + chunk).split(b"\n")
                        for line in lines:
                            self._read(line.decode(errors="replace"))
            if _process() == process:
                code = child.wait()
                is_refusal = self._socket is None and code >= 0
                why = self._last_error if is_refusal and self._last_error else f"exit code {code}"
                self.failure = (ElectorError if is_refusal else Unavailable)(f"{self.label} has ended: {why}")
        except Exception as error:
            self.failure = ElectorError(f"can't start {self.label}: {error}")
        finally:
            self.failure = self.failure or Unavailable(f"{self.label} is out of reach")
            self.reaped.open()

    @staticmethod
    def _start(channel: int, variables: dict[str, str]) -> subprocess.Popen[bytes]:
        words = ["serve", "--for-clients", "*", "--for-process", str(os.getpid()), "--log-format", "json"]
        environment = {name: value for name, value in os.environ.items() if not _is_setting(name)} | variables
        os.set_blocking(channel, True)  # gevent's sockets are not
        # In a session of its own, it gets no signal that is meant for the application's process group.
        return subprocess.Popen(
            [_program(), *words], stdin=channel, stdout=channel, stderr=channel, env=environment, start_new_session=True
        )

    def _read(self, line: str) -> None:
        try:
            fields = dict(json.loads(line))
        except (TypeError, ValueError):
            fields = {"message": line}
        if "socket" in fields and self._socket is None:
            self._socket = fields["socket"]
            return
        fields.pop("timestamp", None)
        fields.pop("target", None)
        level = {"INFO": logging.INFO, "WARN": logging.WARNING}.get(fields.pop("level", ""), logging.ERROR)
        text = " ".join([str(fields.pop("message", "")), *(f"{name}={value}" for name, value in fields.items())])
        if level == logging.ERROR and self._socket is None:
            self._last_error = f"{self._last_error} {text}".strip()  # The first call raises it.
        else:
            _log.log(level, "sidecar: %s", text)


def _is_setting(variable: str) -> bool:
    """Whether it says which table is meant. The format of the sidecar's output is not for the user to choose."""
    return variable.startswith(("DYNAMO_ELECTOR_", "AWS_ENDPOINT_URL")) or variable in _AWS_SETTINGS


_AWS_SETTINGS = ("AWS_REGION", "AWS_DEFAULT_REGION", "AWS_PROFILE")
#: The sidecars of this process by their settings, and the lock under which one is added.
_children: dict[frozenset[tuple[str, str]], _Child] = {}
_children_lock = _thread.allocate_lock()
#: So many stay without a user when another one starts. A test suite may use a new file for each test.
_IDLE_CHILDREN = 3


class _Own:
    """The settings for a sidecar of this process. All electors with the same settings share one."""

    def __init__(self, embedded: str | os.PathLike[str] | None) -> None:
        self._embedded = None if embedded is None else os.path.abspath(embedded)
        self._variables: dict[str, str] | None = None

    def sidecar(self, user: object) -> _Child:
        # They are read once, so that the successor of a dead sidecar uses the same table.
        self._variables = self._variables if self._variables is not None else self._read_variables()
        key = frozenset(self._variables.items())
        with _children_lock:
            child = _children.get(key)
            if child is None or child.failure:
                idle = [other for other in _children if other != key and not _children[other].users]
                for other in idle[:-_IDLE_CHILDREN]:
                    _children.pop(other).dismiss()
                child = _children[key] = _Child(self._variables)
            child.users.add(user)
        return child

    def _read_variables(self) -> dict[str, str]:
        variables = {name: value for name, value in os.environ.items() if _is_setting(name)}
        unwanted = ["JSON"] if self._embedded is None else ["JSON", "REGION", "PROFILE", "ENDPOINT_URL"]
        for name in unwanted:
            variables.pop(f"DYNAMO_ELECTOR_{name}", None)
        if file := self._embedded or variables.get("DYNAMO_ELECTOR_EMBEDDED"):
            variables["DYNAMO_ELECTOR_EMBEDDED"] = os.path.abspath(file)
        return variables


@atexit.register
def _reap_children() -> None:
    """One that still holds a lease ends after this process, because a daemon thread may work until then."""
    with _children_lock:
        idle = [_children.pop(key) for key in list(_children) if not _children[key].users]
    for child in idle:
        child.dismiss()
    for child in idle:
        child.reaped.wait(2)


def _after_fork() -> None:
    global _forks, _children, _children_lock
    _forks, _children, _children_lock = _forks + 1, {}, _thread.allocate_lock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)


class _Request(NamedTuple):
    """Each has a connection of its own, so that nothing is shared with other threads or a forked child."""

    sidecar: _Shared | _Child
    line: str
    timeout: float
    #: It waits for a lease. If that is no longer wanted, only the sending half is closed: a grant may be on its way.
    is_wait: bool = False

    def encode(self) -> bytes:
        return f"{self.line} HTTP/1.0\r\nHost: localhost\r\n{self.sidecar.headers()}\r\n".encode()

    def decode(self, response: bytes) -> Any:
        """Raises ValueError for what is no whole answer."""
        if not response:
            raise ValueError("it has closed the connection")
        status = int(response[9:12])
        body = {} if status == 204 else json.loads(response.partition(b"\r\n\r\n")[2])
        if status < 300:
            return body
        message = body.get("error", f"status {status}")
        if status == 409:
            raise Busy(message, body.get("holder"))
        raise {410: Lost, 429: Unavailable, 503: Unavailable}.get(status, ElectorError)(message)

    def unanswered(self, error: Exception) -> Unavailable:
        return Unavailable(f"no answer from {self.sidecar.label}: {str(error) or 'timed out'}")


# --- The rules of a lease

#: They yield requests and pauses. `_perform` executes those with a thread, and `_perform_async` with asyncio.
_Steps = Generator[Union[_Request, float], Any, _T]  # noqa: UP007 (Python 3.9 evaluates it)

#: How long a process that has stood still waits to hear whether its lease has lasted.
_LAST_CALL = 1.0
#: How long the own sidecar may take to start. It gives up on credentials after a minute.
_START = 90.0


class _Wish(NamedTuple):
    kind: str
    name: str
    wait: float
    ttl: float
    slots: int | None
    watchdog: float | None
    #: A leader reports each refusal, and repeats the request itself.
    retries: bool = True

    def checked(self) -> _Wish:
        for option in ("wait", "ttl", "watchdog"):
            if math.isnan(getattr(self, option) or 0):
                raise ValueError(f"{option} is not a number")
        return self


class _Holding:
    """One lease, from the wish to the release. Its *keeper*, a thread or a task, executes `life`."""

    def __init__(self, elector: _Settings, wish: _Wish) -> None:
        self.wish, self.process = wish.checked(), _process()
        self._elector = elector
        self._sidecar: _Shared | _Child | None = None
        #: The outcome of the wait. Until there is one, nobody may use the lease.
        self.granted: dict[str, Any] = {}
        self.refusal: Exception | None = None
        #: Weak references. If one is dead, nobody is left to release the lease.
        self.owners: list[Callable[[], object]] = []
        self.is_stopping = False
        #: Why the lease is over.
        self.cause: str | None = None
        self.alive_at = _now()
        self._path, self._until, self._margin, self._trouble = "", 0.0, 0.0, ""
        self._is_let_go = self._has_lasted = self._has_failed = self._is_given_back = False
        #: The thread that runs the work, if that is known.
        self.runner: int | None = None
        self._first_entry: dict[None, object] = {}

    def notify(self) -> None:
        """Wakes those who wait for the grant, for `stopping` or for `lost`."""
        raise NotImplementedError

    def left(self) -> float:
        """Like `remaining`, but decides nothing. Only for those who do not tell the work."""
        return 0.0 if self.cause or _process() != self.process else max(self._until - _now(), 0.0)

    def remaining(self) -> float:
        """Work that has seen a loss may have stopped halfway. So the lease stays lost, even if the sidecar has it."""
        left = self.left()
        if not left:
            is_forked = _process() != self.process
            self.end("it belongs to the parent process" if is_forked else self._trouble or "it was not renewed in time")
        return left

    def ensure(self, seconds: float) -> None:
        self.alive_at, left = _now(), self.remaining()
        if not left:
            raise Lost(f"{self.wish.name} is lost: {self.cause}")
        if not left > seconds:
            raise Lost(f"{self.wish.name} is certain for only {left:.1f} s")

    def stop(self) -> None:
        self.is_stopping = True
        self.notify()

    def end(self, cause: str) -> None:
        if self.cause is None:
            self.cause = cause
            self.stop()

    def rest(self, seconds: float) -> None:
        """A sleep is no hang."""
        if math.isnan(seconds):
            raise ValueError("the time to sleep is not a number")
        self.alive_at = _now() + seconds

    def enter(self) -> None:
        """The end of a block releases the lease, so a second block would run without it."""
        entry = object()
        if self._first_entry.setdefault(None, entry) is not entry:  # atomic, without a lock that a fork could copy
            raise Lost(f"this lease of {self.wish.name} was used already: ask the elector for one for each block")

    def let_go(self, failed: bool = False) -> None:
        """The work has stopped, or will never begin."""
        if not self._is_let_go:
            self._has_lasted, self._has_failed = self.left() > 0, failed
            self._is_let_go = True
        self.end("it was released")

    def is_wanted(self) -> bool:
        return not self._is_let_go and all(owner() is not None for owner in self.owners)

    def leave(self, failed: bool) -> _Steps[None]:
        yield from self.confirm()
        if not self._is_let_go:
            self.remaining()  # notes the cause of a loss
        self.let_go(failed)
        yield from self._give_back()

    def check_has_lasted(self) -> None:
        if not self._has_lasted or _process() != self.process:
            raise Lost(f"{self.wish.name} was lost before the work under it had ended: {self.cause}")

    def confirm(self) -> _Steps[None]:
        """After this process has stood still for longer than its promise, the sidecar may have kept the lease."""
        while self.has_lapsed():
            yield from self._renew()

    def has_lapsed(self) -> bool:
        return not self.cause and _process() == self.process and not self.left()

    def life(self) -> _Steps[None]:
        try:
            yield from self._win()
            yield from self._keep()
            if not self.is_wanted():
                if not self._is_let_go:
                    _log.warning("%s: nothing refers to this lease any more, so it is released", self.wish.name)
                self.let_go()
                yield from self._give_back()
        except Exception as error:
            self.refusal = error
            if self.granted:
                _log.exception("%s can't be renewed", self.wish.name)
        finally:
            self.end("its renewals have ended")
            self.notify()
            if not self.granted:
                self._forget_sidecar()

    def _win(self) -> _Steps[None]:
        given_up_at = _now() + self.wish.wait
        while self.is_wanted() and _process() == self.process:
            try:
                return (yield from self._ask(given_up_at))
            except (Busy, Unavailable):
                if _now() >= given_up_at - 0.01 or not self.wish.retries:
                    raise
            yield max(min(random.uniform(0.1, 0.5), given_up_at - _now()), 0.0)

    def _ask(self, given_up_at: float) -> _Steps[None]:
        self._forget_sidecar()
        self._sidecar = sidecar = self._elector._target.sidecar(self)
        began = _now()
        while sidecar.peer() is None and self.is_wanted() and _process() == self.process:
            if sidecar.failure:
                raise type(sidecar.failure)(str(sidecar.failure))
            if _now() - began > _START:
                raise Unavailable(f"{sidecar.label} has not started in {_START:.0f} s")
            yield max((_now() - began) / 20, 0.001)
        if not self.is_wanted():
            return
        wait, settle = min(max(given_up_at - _now(), 0), 3600), self._elector._settle
        query = {"name": self.wish.name, "ttl": f"{self.wish.ttl:.3f}", "wait": f"{wait:.3f}", "slots": self.wish.slots}
        query["settle"] = None if settle is None else f"{settle:.3f}"
        encoded = urllib.parse.urlencode({key: value for key, value in query.items() if value is not None})
        asked_at = _now()
        granted = yield _Request(sidecar, f"POST /v1/{self.wish.kind}?{encoded}", wait + 15, is_wait=True)
        self._path, self._until, self._is_given_back = f"/v1/leases/{granted['id']}", 0.0, False
        valid_for = self._note_promise(granted, asked_at)
        # The promise counts from before the wait, so little of it may be left.
        if _now() - asked_at > valid_for / 10 and self.is_wanted():
            try:
                yield from self._ask_for_promise(5)
            except ElectorError as error:
                yield from self._give_back()
                raise Unavailable(f"{self.wish.name} was lost as it was handed out: {error}") from error
        self.alive_at, self.granted = _now(), granted
        self.notify()

    def _note_promise(self, answer: dict[str, Any], asked_at: float) -> float:
        valid_for = float(answer["valid_for_ms"]) / 1000
        self._until = max(self._until, asked_at + valid_for)
        # While all is well, much more than a fifth of the longest promise is always left.
        self._margin = max(self._margin, min(valid_for / 5, 2))
        return valid_for

    def _ask_for_promise(self, timeout: float) -> _Steps[bool]:
        """Returns whether the sidecar wants the work to stop."""
        assert self._sidecar
        asked_at = _now()
        answer = yield _Request(self._sidecar, f"POST {self._path}/renew", timeout)
        self._note_promise(answer, asked_at)
        if answer["stop"]:
            self.stop()
        return bool(answer["stop"])

    def _keep(self) -> _Steps[None]:
        watchdog = math.inf if self.wish.watchdog is None else self.wish.watchdog
        while self.is_wanted() and not self.cause:
            yield min(self.left() / 4 + 0.005, 2)
            if _process() != self.process or self.cause or not self.is_wanted():
                return
            if _now() - self.alive_at > watchdog:
                # Hung work may wake up and act, so its lease is not released. It runs out.
                _log.error("%s: the work has shown no life for %s s, so it is given up", self.wish.name, watchdog)
                self.end(f"the work has shown no life for {watchdog} s")
            else:
                yield from self._renew()

    def _renew(self) -> _Steps[None]:
        assert self._sidecar
        asked_at, left = _now(), self.left()
        # The first attempt that fails must leave the work its margin to finish.
        timeout = left - self._margin if left > 1.5 * self._margin else left or _LAST_CALL
        try:
            was_told = yield from self._ask_for_promise(timeout)
            trouble = "its time to stop is over" if was_told else "the sidecar can't renew it in the table"
            self._trouble = trouble if self.left() <= self._margin else ""
        except Lost as error:
            return self.end(self._trouble or str(error))
        except ElectorError as error:
            if self._sidecar.failure:
                return self.end(str(self._sidecar.failure))
            # The first trouble is the cause. The last attempts may only lack the time for an answer.
            self._trouble = self._trouble or str(error)
        has_stood_still = _now() - asked_at > timeout + 0.5
        if has_stood_still:
            return  # The silence was ours, so the next attempt decides.
        if self.remaining() <= self._margin and not self.is_stopping:
            _log.warning("%s is about to be lost, so its work should stop: %s", self.wish.name, self._trouble)
            self.stop()

    def _give_back(self) -> _Steps[None]:
        if not self._sidecar or not self._path or self._is_given_back or _process() != self.process:
            return
        try:
            yield _Request(self._sidecar, f"DELETE {self._path}{'?failed=true' * self._has_failed}", 5)
            self._is_given_back = True
        except ElectorError as error:
            _log.warning("%s is not released, so others wait until it has run out: %s", self.wish.name, error)
        self._forget_sidecar()

    def _forget_sidecar(self) -> None:
        if isinstance(self._sidecar, _Child):
            self._sidecar.users.discard(self)


class _Settings:
    """What both kinds of electors know. It can be copied and pickled."""

    def __init__(
        self,
        address: str | None = None,
        *,
        token_file: str | os.PathLike[str] | None = None,
        embedded: str | os.PathLike[str] | None = None,
        settle: float | None = None,
    ) -> None:
        """Uses the sidecar at `unix:PATH`, or at `HOST:PORT` with the file of its API token.

        Without an address, it starts its own when it first needs one. That reads the variables of the command line;
        `embedded` is a file to use instead of DynamoDB. When this process has ended, its leases are released after
        `settle`, which is 0 by default. A shared sidecar does that only if `settle` is given.
        """
        if address is None and token_file is not None:
            raise ValueError("token_file needs the address of a sidecar")
        if address is not None and embedded is not None:
            raise ValueError("embedded is for an own sidecar: leave out the address")
        self._target = _Own(embedded) if address is None else _Shared(address, token_file)
        self._settle = 0 if address is None and settle is None else settle


class _Handle:
    """What the work knows of its lease."""

    def __init__(self, holding: _Holding) -> None:
        self.name: str = holding.granted["name"]
        self.slot: int | None = holding.granted["slot"]
        #: Larger than that of each earlier holder. Let your database refuse writes with a smaller one.
        self.fencing_token: int | None = holding.granted["fencing_token"]
        self._holding = holding

    def remaining(self) -> float:
        """For how long nobody else can hold the lease, whatever happens. 0 if it is lost."""
        return self._holding.remaining()

    def ensure(self, seconds: float = 0) -> None:
        """Raises `Lost` unless more than this time is left. Call it before each step that has an effect."""
        self._holding.ensure(seconds)

    def __copy__(self: _T) -> _T:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(f"the lease of {self.name} is valid only in this process: pass on its fencing_token")


def _is_failure(kind: type[BaseException] | None) -> bool:
    """An exit, an interrupt, a cancellation or a loss is not the fault of the work."""
    return kind is not None and issubclass(kind, Exception) and not issubclass(kind, Lost)


class _Reports:
    """What a leader tells the log."""

    def __init__(self, name: str) -> None:
        self._name, self._refusal, self._has_advised = name, "", False

    def refused(self, error: Exception) -> float:
        """Returns the pause before the next campaign."""
        if isinstance(error, Busy):
            return 0
        if self._refusal != str(error):
            _log.error("can't campaign for %s: %s", self._name, error)
        self._refusal = str(error)
        return 1

    def ended(self, term: _Holding, began: float, error: BaseException | None) -> bool:
        """Returns whether the work has failed."""
        self._refusal = ""
        if isinstance(error, Lost):
            _log.warning("%s", error)
        elif isinstance(error, Exception) or (error is not None and not term.is_stopping):
            _log.error("the work of %s has failed", self._name, exc_info=error)
            return True
        elif not term.is_stopping and _now() - began < 0.1 and not self._has_advised:
            self._has_advised = True
            _log.warning("the work of %s has returned at once, which ends its term: whatever it has started runs on "
                         "without one. Let it wait for term.stopping, and then stop that", self._name)  # fmt: skip
        return False

    def left(self, term: _Holding) -> None:
        try:
            term.check_has_lasted()
        except Lost as error:
            _log.warning("%s", error)


# --- Threads


def _perform(steps: _Steps[None], holding: _Holding, pause: Callable[[float], object] = time.sleep) -> None:
    with contextlib.suppress(StopIteration):
        step = next(steps)
        while True:
            try:
                result = _exchange(step, holding) if isinstance(step, _Request) else pause(step)
            except Exception as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)


def _exchange(request: _Request, holding: _Holding) -> Any:
    deadline, peer, response = _now() + request.timeout, request.sidecar.peer() or "", b""
    try:
        head, timeout = request.encode(), min(request.timeout, 15)
        opened = socket.socket(socket.AF_UNIX) if isinstance(peer, str) else socket.create_connection(peer, timeout)
        with opened as connection:
            connection.settimeout(timeout)
            if isinstance(peer, str):
                connection.connect(peer)
            if _process() != holding.process:
                raise ConnectionAbortedError("this process was forked meanwhile")
            connection.sendall(head)
            is_waiting = request.is_wait
            while (left := deadline - _now()) > 0:
                if is_waiting and not holding.is_wanted() and _process() == holding.process:
                    is_waiting = False
                    with contextlib.suppress(OSError):  # The sidecar has answered and closed.
                        connection.shutdown(socket.SHUT_WR)
                connection.settimeout(min(left, 0.1))
                with contextlib.suppress(socket.timeout):
                    if not (chunk := _receive(connection, holding.process)):
                        return request.decode(response)
                    response += chunk
            raise TimeoutError
    except (OSError, ValueError) as error:
        raise request.unanswered(error) from error


class _Owner:
    """Lives as long as the program can reach the lease."""


class _Kept(_Holding):
    """A lease whose keeper is a thread. That thread asks for it too, so that no interrupt can drop the grant."""

    def __init__(self, elector: _Settings, wish: _Wish) -> None:
        super().__init__(elector, wish)
        self.answered, self.stopping, self.lost, self.wake = _Gate(), _Gate(), _Gate(), _Gate()

    def notify(self) -> None:
        if self.cause:
            self.lost.open()
        if self.is_stopping:
            self.stopping.open()
        if self.granted or self.cause:
            self.answered.open()

    def belong_to(self, owner: object) -> None:
        self.owners.append(weakref.ref(owner, self.wake.open))

    def abandon(self) -> None:
        """The keeper releases whatever is left."""
        self.let_go()
        self.wake.open()

    def take(self) -> Lease:
        owner = _Owner()
        self.belong_to(owner)
        try:
            # `Thread.start` waits for an `Event`.
            _thread.start_new_thread(_perform, (self.life(), self, self.wake.wait))
            while not self.answered.wait(1) and _process() == self.process:
                pass
            if _process() != self.process:
                raise Unavailable(f"this process was forked while it waited for {self.wish.name}")
            if not self.granted:
                raise self.refusal or Busy(f"the wait for {self.wish.name} was given up")
            return Lease(self, owner)
        except BaseException:
            self.abandon()
            raise


class _Signal(threading.Event):
    """It reads the clock itself: after a pause or a fork, the keeper may be the last to run."""

    def __init__(self, holding: _Holding, gate: _Gate, set_it: Callable[[], object], owner: _Owner) -> None:
        super().__init__()
        self._holding, self._gate, self._set, self._owner = holding, gate, set_it, owner

    def is_set(self) -> bool:
        return not self._holding.remaining() or self._gate.is_open

    def set(self) -> None:
        self._set()

    def wait(self, timeout: float | None = None) -> bool:
        end = _now() + (math.inf if timeout is None else timeout)
        while not self.is_set() and (left := end - _now()) > 0:
            self._gate.wait(min(left, self._holding.left(), 1))
        return self.is_set()


class _Exit:
    """Gives each `with` statement an `__exit__` of its own, which lives exactly as long as its block.

    An interrupt can strike before the first instruction of `__exit__`, where no `try` helps. The keeper then sees that
    this object is gone, although `as lock` still refers to the lease.
    """

    def __get__(self, lease: Lease | None, _: object = None) -> Callable[..., None]:
        if lease is None:
            return Lease._exit
        bound = functools.partial(Lease._exit, lease)
        lease._exits[threading.get_ident()] = weakref.ref(bound)
        return bound


class Lease(_Handle):
    """A lock or a term, for one `with` block. A thread renews it until it is released, lost, or no longer referred to.

    In a forked child it is lost.
    """

    _holding: _Kept

    def __init__(self, holding: _Kept, owner: _Owner) -> None:
        super().__init__(holding)
        #: Set when the work should end: at a handoff, when the sidecar stops, and when the lease is about to be lost.
        self.stopping: threading.Event = _Signal(holding, holding.stopping, holding.stop, owner)
        #: Set when the lease is over.
        self.lost: threading.Event = _Signal(holding, holding.lost, lambda: holding.end("lost was set"), owner)
        self._exits: dict[int, Callable[[], object]] = {}

    def sleep(self, seconds: float) -> bool:
        """Waits. Returns False as soon as the work should end."""
        holding = self._holding
        holding.rest(seconds)
        if _process() == holding.process:
            holding.stopping.wait(seconds)
        _perform(holding.confirm(), holding)
        return not self.stopping.is_set()

    def release(self, *, failed: bool = False) -> None:
        """Call it when the work has stopped. `failed` records a term as failed, and lets other machines go first.

        While another thread is in the lease's block, it only sets `stopping`. The end of that block releases the lease.
        """
        if self._holding.runner not in (None, threading.get_ident()):
            self._holding.stop()
        else:
            self._leave(failed)

    def __enter__(self) -> Lease:
        holding = self._holding
        own_exit = self._exits.pop(threading.get_ident(), lambda: None)()
        holding.enter()
        try:
            holding.runner = threading.get_ident()
            if own_exit is not None:
                holding.belong_to(own_exit)
            del own_exit  # A traceback would keep it alive.
            _perform(holding.confirm(), holding)
            holding.ensure(0)
            return self
        except BaseException:
            holding.abandon()
            raise

    def _exit(self, kind: type[BaseException] | None, *_: object) -> None:
        """Releases the lease. Raises `Lost` if it has not lasted until now, so that no success is reported."""
        self._leave(_is_failure(kind))
        if kind is None:
            self._holding.check_has_lasted()

    if TYPE_CHECKING:
        __exit__ = _exit
    else:
        __exit__ = _Exit()

    def _leave(self, failed: bool) -> None:
        try:
            _perform(self._holding.leave(failed), self._holding)
        finally:
            self._holding.abandon()


class Elector(_Settings):
    """Takes locks and wins elections, through a sidecar. Threads may share it. For asyncio, use `AsyncElector`."""

    def lock(
        self, name: str, *, wait: float = 0, ttl: float = 10, slots: int | None = None, watchdog: float | None = None
    ) -> Lease:
        """Takes the lock, or any one of `slots` locks. Use the result in one `with` statement.

        `wait` may be `math.inf`. If this process stands still, the lock is free after `ttl`. With `watchdog`, it is
        also given up when your code has called neither `ensure` nor `sleep` for that long.
        """
        return self._take(_Wish("locks", name, wait, ttl, slots, watchdog))

    def term(self, name: str, *, wait: float = 0, ttl: float = 10, watchdog: float | None = None) -> Lease:
        """Wins one term of an election. Unlike a lock, a term ends when an operator hands it off."""
        return self._take(_Wish("terms", name, wait, ttl, None, watchdog))

    def lead(
        self, name: str, work: Callable[[Lease], object], *, ttl: float = 10, watchdog: float | None = None
    ) -> Leader:
        """Calls `work` on a thread whenever this process leads. `work` should return when `sleep` returns False."""
        kinds = (inspect.iscoroutinefunction, inspect.isasyncgenfunction, inspect.isgeneratorfunction)
        if not callable(work) or any(is_kind(work) for is_kind in kinds):
            raise TypeError(_NO_PLAIN_WORK)
        return Leader(self, _Wish("terms", name, 30, ttl, None, watchdog, retries=False).checked(), work)

    def _take(self, wish: _Wish) -> Lease:
        loaded = sys.modules.get("asyncio")
        if wish.wait > 0 and loaded and loaded._get_running_loop():
            _warn_once("Elector blocks the event loop while it waits: use AsyncElector")
        return _Kept(self, wish).take()


_NO_PLAIN_WORK = "Elector.lead needs a plain function; for a coroutine, use AsyncElector"
_warn_once = functools.cache(_log.warning)


class Leader:
    """A thread that campaigns and works, one term after the other. It stops when the process ends."""

    def __init__(self, elector: Elector, wish: _Wish, work: Callable[[Lease], object]) -> None:
        self._elector, self._wish, self._work, self._process = elector, wish, work, _process()
        self._stopped, self._reports = _Gate(), _Reports(wish.name)
        self._term: _Kept | None = None
        self._thread = threading.Thread(target=self._run, name=f"leader {wish.name}", daemon=True)
        self._thread.start()
        atexit.register(self.stop)
        # A process of multiprocessing ends without atexit.
        if util := sys.modules.get("multiprocessing.util"):
            util.Finalize(None, self.stop, exitpriority=0)

    def stop(self, timeout: float = 10) -> None:
        """Tells the work to end, and waits for the release of its term."""
        self._stopped.open()
        atexit.unregister(self.stop)
        if _process() != self._process or not (term := self._term):
            return
        term.stop()
        if not term.granted:
            # The thread checks `_stopped` after the grant, so no work can begin.
            term.abandon()
        if threading.current_thread() is not self._thread:
            self._thread.join(timeout)
            if self._thread.is_alive() and term.granted:
                _log.warning("the work of %s has not stopped in %s s, and keeps its term", self._wish.name, timeout)

    def _run(self) -> None:
        # Under gevent, a forked child has a copy of this thread.
        while _process() == self._process:
            self._term = holding = _Kept(self._elector, self._wish)
            if self._stopped.is_open:
                return
            try:
                term = holding.take()
            except Exception as error:
                if not self._stopped.is_open:
                    self._stopped.wait(self._reports.refused(error))
            else:
                self._serve(term, holding)

    def _serve(self, term: Lease, holding: _Kept) -> None:
        began, error = _now(), None
        holding.runner = threading.get_ident()
        try:
            if not self._stopped.is_open and term.sleep(0):
                if inspect.isawaitable(self._work(term)):
                    raise TypeError(_NO_PLAIN_WORK)
        except BaseException as raised:  # also CancelledError and SystemExit, which would end the campaigns
            error = raised
        term._leave(self._reports.ended(holding, began, error))
        self._reports.left(holding)


# --- asyncio


async def _perform_async(steps: _Steps[None], holding: _AsyncKept) -> None:
    with contextlib.suppress(StopIteration), contextlib.closing(steps):
        step = next(steps)
        while True:
            try:
                if isinstance(step, _Request):
                    result = await _exchange_async(step, holding)
                else:
                    await _wait(holding.wake, step)
                    result = None
            except Exception as error:
                step = steps.throw(error)
            else:
                step = steps.send(result)


async def _wait(future: asyncio.Future[Any], seconds: float) -> None:
    """Neither the timeout nor a cancellation reaches the future."""
    import asyncio

    await asyncio.wait([future], timeout=None if seconds == math.inf else max(seconds, 0))


async def _exchange_async(request: _Request, holding: _AsyncKept) -> Any:
    import asyncio

    async def exchange() -> bytes:
        head, peer = request.encode(), request.sidecar.peer() or ""
        opened = asyncio.open_unix_connection(peer) if isinstance(peer, str) else asyncio.open_connection(*peer)
        reader, writer = await opened

        def hang_up(_: object) -> None:
            with contextlib.suppress(OSError, RuntimeError):  # The sidecar has answered and closed.
                writer.write_eof()

        try:
            if _process() != holding.process:
                raise ConnectionAbortedError("this process was forked meanwhile")
            writer.write(head)
            if request.is_wait:
                holding.wake.add_done_callback(hang_up)
            return await reader.read()
        finally:
            holding.wake.remove_done_callback(hang_up)
            writer.close()

    # Before Python 3.12, `wait_for` can swallow a cancellation.
    answer = _spawn(exchange())
    try:
        await _wait(answer, request.timeout)
        if not answer.done():
            raise TimeoutError
        return request.decode(answer.result())
    except (OSError, ValueError) as error:
        raise request.unanswered(error) from error
    finally:
        answer.cancel()


#: The event loop refers to its tasks only weakly.
_tasks: set[asyncio.Future[Any]] = set()


def _spawn(work: Awaitable[_T]) -> asyncio.Future[_T]:
    import asyncio

    task = asyncio.ensure_future(work)
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


class _AsyncKept(_Holding):
    """A lease whose keeper is a task. That task asks for it too, so that no cancellation can drop the grant."""

    def __init__(self, elector: _Settings, wish: _Wish) -> None:
        import asyncio

        super().__init__(elector, wish)
        self._loop = asyncio.get_running_loop()
        self.answered, self.stopping, self.lost, self.wake = (self._loop.create_future() for _ in range(4))
        #: The task to cancel when the lease is lost.
        self.work: asyncio.Future[Any] | None = None

    def notify(self) -> None:
        # `ensure` may notice a loss on another thread.
        with contextlib.suppress(RuntimeError):  # The loop is closed, so nobody waits.
            self._loop.call_soon_threadsafe(self._complete)

    def _complete(self) -> None:
        due = [(self.lost, self.cause), (self.stopping, self.is_stopping), (self.answered, self.granted or self.cause)]
        for future, is_due in due:
            if is_due and not future.done():
                future.set_result(None)
        if self.cause:
            self.cancel_work()

    def cancel_work(self) -> None:
        """Only once, so that the work can clean up."""
        work, self.work = self.work, None
        if work:
            work.cancel()

    def abandon(self) -> None:
        """The keeper releases whatever is left."""
        self.let_go()
        if not self.wake.done():
            self.wake.set_result(None)

    async def take(self) -> AsyncLease:
        try:
            keeper = _spawn(_perform_async(self.life(), self))
            keeper.add_done_callback(lambda _: self.end("its renewals have ended"))  # even if it has never begun
            await _wait(self.answered, math.inf)
            if not self.granted:
                raise self.refusal or Busy(f"the wait for {self.wish.name} was given up")
            await _perform_async(self.confirm(), self)
            self.ensure(0)
            return AsyncLease(self)
        except BaseException:
            self.abandon()
            raise

    async def release(self, failed: bool) -> None:
        """A cancellation ends the wait for the release, but not the release."""
        leaving = _spawn(_perform_async(self.leave(failed), self))
        leaving.add_done_callback(lambda _: self.abandon())
        await _wait(leaving, math.inf)
        leaving.result()


class _AsyncSignal:
    """Like an `asyncio.Event`, but it reads the clock itself."""

    def __init__(self, holding: _Holding, future: asyncio.Future[None], is_due: Callable[[], object]) -> None:
        self._holding, self._future, self._is_due = holding, future, is_due

    def is_set(self) -> bool:
        return not self._holding.remaining() or bool(self._is_due())

    async def wait(self) -> bool:
        while not self.is_set():
            await _wait(self._future, min(self._holding.left(), 1))
        return True


class AsyncLease(_Handle):
    """A lock or a term. It is renewed while the event loop runs, until it is released or lost."""

    _holding: _AsyncKept

    def __init__(self, holding: _AsyncKept) -> None:
        super().__init__(holding)
        #: Set when the work should end: at a handoff, when the sidecar stops, and when the lease is about to be lost.
        self.stopping = _AsyncSignal(holding, holding.stopping, lambda: holding.is_stopping)
        #: Set when the lease is over.
        self.lost = _AsyncSignal(holding, holding.lost, lambda: holding.cause)

    async def sleep(self, seconds: float) -> bool:
        """Waits. Returns False as soon as the work should end."""
        holding = self._holding
        holding.rest(seconds)
        await _wait(holding.stopping, seconds)
        await _perform_async(holding.confirm(), holding)
        return not self.stopping.is_set()


class _AsyncBlock:
    """Takes its lease when it is entered, so there is none without a block that releases it."""

    def __init__(self, elector: _Settings, wish: _Wish) -> None:
        self._elector, self._wish = elector, wish.checked()
        self._holding: _AsyncKept | None = None

    async def __aenter__(self) -> AsyncLease:
        if self._holding:
            raise Lost(f"this lease of {self._wish.name} was used already: ask the elector for one for each block")
        self._holding = _AsyncKept(self._elector, self._wish)
        return await self._holding.take()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        assert self._holding
        await self._holding.release(_is_failure(kind))
        if kind is None:
            self._holding.check_has_lasted()


class AsyncElector(_Settings):
    """`Elector` for asyncio. It holds no thread while it waits, and any wait may be cancelled."""

    def lock(
        self, name: str, *, wait: float = 0, ttl: float = 10, slots: int | None = None, watchdog: float | None = None
    ) -> contextlib.AbstractAsyncContextManager[AsyncLease, None]:
        """As `Elector.lock`, for one `async with` statement."""
        return _AsyncBlock(self, _Wish("locks", name, wait, ttl, slots, watchdog))

    def term(
        self, name: str, *, wait: float = 0, ttl: float = 10, watchdog: float | None = None
    ) -> contextlib.AbstractAsyncContextManager[AsyncLease, None]:
        """As `Elector.term`, for one `async with` statement."""
        return _AsyncBlock(self, _Wish("terms", name, wait, ttl, None, watchdog))

    def lead(
        self,
        name: str,
        work: Callable[[AsyncLease], Awaitable[object]],
        *,
        ttl: float = 10,
        watchdog: float | None = None,
    ) -> AsyncLeader:
        """Runs `work` as a task whenever this process leads, and cancels it when the term is lost."""
        if not callable(work):
            raise TypeError("AsyncElector.lead needs an async function, not the coroutine that it returns")
        return AsyncLeader(self, _Wish("terms", name, 30, ttl, None, watchdog, retries=False).checked(), work)


@types.coroutine
def _checked(work: Awaitable[object], holding: _AsyncKept) -> Generator[Any, None, None]:
    """Reads the clock before each step of the work. After a pause, its timers may fire before those of the keeper."""
    import asyncio

    if not inspect.isawaitable(work):
        raise TypeError("AsyncElector.lead needs an async function; for a plain one, use Elector")
    steps = work.__await__()
    error: BaseException | None = None
    while True:
        try:
            awaited = steps.throw(error) if error is not None else steps.send(None)
        except StopIteration:
            return
        try:
            error = None
            yield awaited
        except GeneratorExit:
            steps.close()
            raise
        except BaseException as raised:
            error = raised
        try:
            yield from _perform_async(holding.confirm(), holding).__await__()
            if not holding.remaining() and holding.work:
                holding.cancel_work()
                yield  # delivers the cancellation
        except asyncio.CancelledError as raised:
            error = raised


class AsyncLeader:
    """A task that campaigns and works, one term after the other."""

    def __init__(self, elector: AsyncElector, wish: _Wish, work: Callable[[AsyncLease], Awaitable[object]]) -> None:
        import asyncio

        self._elector, self._wish, self._work, self._reports = elector, wish, work, _Reports(wish.name)
        self._stopped = asyncio.get_running_loop().create_future()
        self._term: _AsyncKept | None = None
        self._task = _spawn(self._run())

    async def stop(self, timeout: float = 10) -> None:
        """Tells the work to end, cancels it after `timeout`, and waits for the release of its term."""
        if not self._stopped.done():
            self._stopped.set_result(None)
        if term := self._term:
            term.stop()
            if not term.granted:
                term.abandon()
            try:
                await _wait(self._task, timeout)
            finally:
                term.cancel_work()
        await _wait(self._task, math.inf)

    async def _run(self) -> None:
        while not self._stopped.done():
            self._term = holding = _AsyncKept(self._elector, self._wish)
            try:
                term = await holding.take()
            except Exception as error:
                if not self._stopped.done():
                    await _wait(self._stopped, self._reports.refused(error))
                continue
            # A task of its own, so that no cancellation of the work ends the campaigns.
            serving = _spawn(self._serve(term, holding))
            serving.add_done_callback(lambda _, holding=holding: holding.abandon())  # type: ignore[misc]
            try:
                await _wait(serving, math.inf)
            finally:
                holding.stop()

    async def _serve(self, term: AsyncLease, holding: _AsyncKept) -> None:
        import asyncio

        began, error = _now(), None
        try:
            if await term.sleep(0) and not self._stopped.done():
                holding.work = asyncio.current_task()
                await _checked(self._work(term), holding)
        except (Exception, asyncio.CancelledError) as raised:
            error = raised
        holding.work = None
        if isinstance(error, asyncio.CancelledError):
            await asyncio.sleep(0)  # If the event loop cancels all tasks, `_run` notes by then that the term is to end.
        await holding.release(self._reports.ended(holding, began, error))
        self._reports.left(holding)
