"""The surroundings of the Python client in one case: a fake clock, and a scripted sidecar on a real Unix socket."""

import contextlib
import logging
import math
import re
import select
import socket
import tempfile
from unittest import mock

import dynamo_elector

#: No case takes this long, in fake seconds.
END_OF_TIME = 1000
#: The sidecar closes a connection that has sent no request for this long.
HEADER_TIMEOUT = 30


class WorkError(Exception):
    pass


def has_data(connection):
    """Also true after the other side has closed."""
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(0))


class World(contextlib.ExitStack):
    """Nothing in it runs by itself: whoever waits calls `serve` and `advance`."""

    def __init__(self, case):
        super().__init__()
        self.case = case
        self.now = 0.0
        self.names = [f"k{number}" for number in range(case.blocks)]
        #: For each name, its decisions with their times.
        self.decisions = {name: [] for name in self.names}
        self.pauses = sorted(case.pauses.items())
        #: When each connection without a request was accepted.
        self.unread = {}
        self.answers = []
        #: For each name, the connection of its latest request for the lease.
        self.acquire_connections = {}

        self.address = f"unix:{self.enter_context(tempfile.TemporaryDirectory())}/socket"
        self.listener = self.enter_context(socket.socket(socket.AF_UNIX))
        self.listener.bind(self.address.removeprefix("unix:"))
        self.listener.listen(1000)

        sidecar = dynamo_elector._SharedSidecar(self.address, None)
        self.patch(dynamo_elector._AutoStart, "sidecar_for", lambda *_: sidecar)
        self.patch(dynamo_elector, "_now", lambda: self.now)
        self.patch(dynamo_elector._Process, "receive", lambda _, connection: self.receive(connection))
        self.patch(dynamo_elector._log, "handle", self.on_log)

    def patch(self, owner, name, value):
        self.enter_context(mock.patch.object(owner, name, value))

    def elector(self, kind):
        return kind() if self.case.is_auto_started else kind(self.address)

    def steps(self):
        return [step.partition(" ")[::2] for step in self.case.work.split(", ")]

    def note(self, name, decision):
        self.decisions[name].append((self.now, decision))

    @contextlib.contextmanager
    def noting_outcome(self, name):
        try:
            yield
            self.note(name, "done")
        except ValueError:
            self.note(name, "refused")
        except (dynamo_elector.ElectorError, WorkError) as error:
            self.note(name, type(error).__name__)

    def on_log(self, record):
        if self.case.call == "lead" and record.levelno == logging.ERROR:
            self.note(self.names[0], "reported")
        if self.case.notes_losses and " is lost: " in record.getMessage():
            self.note(self.names[0], "logged loss")

    # The clock

    def advance(self, until):
        """Stops early for the next answer. A pause that begins on the way is taken whole."""
        until = min([until, *(at for at, _, _ in self.answers)])
        if self.pauses and self.pauses[0][0] <= until:
            begin, seconds = self.pauses.pop(0)
            until = max(self.now, begin) + seconds
        assert until < END_OF_TIME, f"the case does not end: {self.decisions}"
        self.now = max(self.now, until)

    def block(self, seconds):
        self.serve()
        self.now += seconds

    def wait(self, is_over, seconds=math.inf):
        """Holds up the whole process. The driver for threads replaces it."""
        deadline = self.now + seconds
        self.serve()
        while not is_over() and self.now < deadline:
            self.advance(deadline)
            self.serve()
        return is_over()

    def receive(self, connection):
        if not self.wait(lambda: has_data(connection), connection.gettimeout()):
            raise TimeoutError("timed out")
        return connection.recv(65536)

    # The sidecar

    def serve(self):
        while has_data(self.listener):
            connection, _ = self.listener.accept()
            self.unread[self.enter_context(connection)] = self.now

        for connection, accepted_at in list(self.unread.items()):
            if self.now - accepted_at > HEADER_TIMEOUT:
                del self.unread[connection]
                connection.close()
            elif has_data(connection):
                del self.unread[connection]
                if request := connection.recv(65536).decode():
                    self.on_request(connection, request)

        due = [answer for answer in self.answers if answer[0] <= self.now]
        self.answers = [answer for answer in self.answers if answer[0] > self.now]
        for _, connection, text in due:
            with contextlib.suppress(OSError):  # The client may have given up.
                connection.sendall(text.encode())
                connection.shutdown(socket.SHUT_WR)
            if not text.startswith("HTTP/1.0 201"):
                connection.close()

    def on_request(self, connection, request):
        name = re.search(r"k\d+", request)[0]
        kind = "release" if request.startswith("DELETE") else "renew" if "/renew" in request else "acquire"
        if kind == "acquire":
            self.note_open_grant(name)
            self.acquire_connections[name] = connection
        self.note(name, "release failed" if "failed=true" in request else kind)
        script = getattr(self.case, kind)
        answer = script[max(begin for begin in script if begin <= self.now)]
        self.answers.append((self.now + answer["after"], connection, answer["text"].replace("ID", name)))

    def note_open_grant(self, name):
        """Of the connections that have been answered, this sidecar keeps only that of a grant open."""
        earlier = self.acquire_connections.get(name)
        if earlier and earlier.fileno() != -1 and not has_data(earlier):
            self.note(name, "kept earlier grant")
