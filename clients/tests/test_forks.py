"""The Python client in programs that fork. Each test forces its race, and runs real processes."""

import os
import signal
import socket
import subprocess
import sys
import unittest

from fleet import ROOT, Fleet, is_listening, wait_for


class WithFleet(unittest.TestCase):
    def setUp(self):
        self.fleet = self.enterContext(Fleet())
        self.fleet.variables["PYTHONPATH"] = str(self.fleet.replica("a"))

    def start(self, *arguments):
        return self.fleet.start("a", sys.executable, *arguments, output="output")

    def output(self):
        return (self.fleet.replica("a") / "output").read_text()

    def log(self):
        return (self.fleet.replica("a") / "log").read_text()

    def output_of(self, *arguments):
        """Runs Python to its end."""
        try:
            status = self.start(*arguments).wait(60)
        except subprocess.TimeoutExpired:
            status = "still running"
        self.assertEqual(status, 0, self.log())
        return self.output()


class ForkWithoutHooks(WithFleet):
    """uWSGI calls `fork` from C, so Python runs no hooks. Its workers still run `atexit` when they are recycled."""

    MASTER = """
import ctypes, os, sys, time
from dynamo_elector import Elector

def fork_without_hooks():
    # A thread that waits for the interpreter's lock would hang the child, so only the sidecar's reader may be left.
    while {frame.f_code.co_name for frame in sys._current_frames().values()} - {"fork_without_hooks", "receive"}:
        time.sleep(0.01)
    time.sleep(0.1)
    return ctypes.PyDLL(None).fork()

elector = Elector()
elector.lock("at import").release()
"""

    def test_exit_of_a_worker_leaves_the_sidecar_of_its_parent(self):
        script = """
if not fork_without_hooks():
    sys.exit()
os.wait()
print("recycled", flush=True)
time.sleep(600)
"""
        master = self.start("-c", self.MASTER + script)

        wait_for("the exit of the worker", self.output)

        self.assertEqual(len(self.fleet.own_sidecars(of=master.pid)), 1)

    def test_worker_starts_its_own_sidecar(self):
        script = """
if not fork_without_hooks():
    lock = elector.lock("k")
    print(os.getpid(), flush=True)
time.sleep(600)
"""
        self.start("-c", self.MASTER + script)

        worker = int(wait_for("the lock of the worker", self.output))

        self.assertEqual(len(self.fleet.own_sidecars(of=worker)), 1)


class ForkInStartOfSidecar(WithFleet):
    def lead_and_fork(self, way, after, first_call=1):
        self.start(ROOT / "clients/tests/forks_in_start.py", way, after, str(first_call))
        wait_for("the first term", self.output)

    def assert_killed_sidecar_is_replaced(self):
        [killed] = self.fleet.own_sidecars()
        os.kill(killed, signal.SIGKILL)
        wait_for("the next sidecar", lambda: set(self.fleet.own_sidecars()) - {killed})

    def test_pool_that_inherits_the_channel_does_not_hide_the_death(self):
        self.lead_and_fork("pool", after="socket.socketpair")
        self.assert_killed_sidecar_is_replaced()

    def test_pool_that_forks_inside_popen_does_not_stop_the_leader(self):
        self.lead_and_fork("pool", after="os.pipe")
        self.assert_killed_sidecar_is_replaced()

    def test_pool_that_forks_in_a_restart_does_not_hide_the_next_death(self):
        self.lead_and_fork("pool", after="os.pipe", first_call=2)
        self.assert_killed_sidecar_is_replaced()
        self.assert_killed_sidecar_is_replaced()

    def test_pool_that_inherits_the_channel_does_not_hide_a_wrong_setting(self):
        self.fleet.variables["DYNAMO_ELECTOR_TIMING"] = "slow"
        self.start(ROOT / "clients/tests/forks_in_start.py", "pool", "socket.socketpair", "1")
        wait_for("the cause", lambda: "invalid value 'slow'" in self.log())

    def test_fork_from_a_signal_handler_does_not_stop_the_leader(self):
        self.lead_and_fork("signal", after="os.pipe")
        self.assert_killed_sidecar_is_replaced()

    def test_fork_from_another_greenlet_does_not_hide_the_death(self):
        self.lead_and_fork("gevent", after="subprocess.Popen")
        self.assert_killed_sidecar_is_replaced()

    def test_fork_from_inside_the_start_does_not_stop_the_leader(self):
        self.lead_and_fork("inside", after="os.pipe")

    def test_fork_without_hooks_does_not_stop_the_leader(self):
        self.lead_and_fork("without-hooks", after="os.pipe")

    def test_fork_does_not_swallow_a_timeout_or_kill_of_gevent(self):
        script = """
from gevent import monkey; monkey.patch_all()
import gevent, gevent.event, os, subprocess
from dynamo_elector import Elector

is_starting = gevent.event.Event()
def hold_start(*_, **__):
    is_starting.set()
    gevent.sleep(600)
subprocess.Popen = hold_start

def fork_with_pending(interrupt):
    try:
        interrupt()  # It strikes when this greenlet next waits.
        if not os.fork():
            os._exit(0)
        gevent.sleep(10)
        print("swallowed", flush=True)
    except (gevent.Timeout, gevent.GreenletExit) as error:
        print(type(error).__name__, flush=True)

Elector().lead("e", print)
is_starting.wait()
gevent.spawn(fork_with_pending, lambda: gevent.Timeout(0.001).start()).join()
gevent.spawn(fork_with_pending, lambda: gevent.getcurrent().kill(block=False)).join()
os._exit(0)
"""
        self.assertEqual(self.output_of("-c", script), "Timeout\nGreenletExit\n")


class ImportBeforeGevent(WithFleet):
    """gunicorn with `--preload` imports the client before gevent patches, so the client's locks block all greenlets."""

    def test_check_for_a_dead_sidecar_does_not_deadlock(self):
        script = """
from dynamo_elector import Elector
from gevent import monkey; monkey.patch_all()
import gevent, os, signal

elector = Elector()
elector.lock("first").release()
greenlets = [gevent.spawn(lambda name: elector.lock(name).release(), name) for name in "abcd"]
os.kill(os.getpid(), signal.SIGCHLD)  # While a signal is pending, gevent's `Popen.poll` switches greenlets.
gevent.joinall(greenlets, raise_error=True)
print("done")
"""
        self.assertEqual(self.output_of("-c", script), "done\n")


class ForkAfterReload(WithFleet):
    def test_child_does_not_keep_the_lock_of_the_fork_hooks(self):
        script = """
import dynamo_elector, importlib, os, threading
importlib.reload(dynamo_elector)

def fork():
    if not os.fork():
        os._exit(0)

if not os.fork():
    thread = threading.Thread(target=fork)
    thread.start()
    thread.join()
    os._exit(0)
os.wait()
"""
        self.output_of("-c", script)

        self.assertNotIn("cannot release un-acquired lock", self.log())


class StartWithoutDescriptors(WithFleet):
    """`wait` raises a wrong setting, which ends the manual's leader.py. A lack of descriptors must not count as one."""

    SCRIPT = """
import contextlib, os, resource, sys
from dynamo_elector import Elector

resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
files = []
with contextlib.suppress(OSError):
    while True:
        files.append(os.dup(1))
for _ in range(int(sys.argv[1])):
    os.close(files.pop())

leader = Elector().lead("e", lambda term: term.stopping.wait())
while not leader.error:
    leader.wait(0.01)
leader.wait(0)
print("Too many open files" in str(leader.error))

for file in files:
    os.close(file)
while not leader.is_leader:
    leader.wait(0.01)
print("leads")
"""

    def test_leader_outlasts_a_lack_of_descriptors_for_the_channel(self):
        self.assertEqual(self.output_of("-c", self.SCRIPT, "0"), "True\nleads\n")

    def test_leader_outlasts_a_lack_of_descriptors_for_popen(self):
        self.assertEqual(self.output_of("-c", self.SCRIPT, "2"), "True\nleads\n")


class ForkInImport(WithFleet):
    """A module is unusable in a child that was forked while another thread imported it."""

    SCRIPT = """
import os, queue, signal, sys, threading
from dynamo_elector import Elector

fork_requests = queue.Queue()

def hold_background_import(event, arguments):
    if event == "exec" and threading.get_ident() != threading.main_thread().ident:
        has_forked = threading.Event()
        fork_requests.put((arguments[0].co_filename, has_forked))
        has_forked.wait()

def lock_in_worker():
    if worker := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1])
    signal.alarm(20)
    try:
        elector.lock("k").release()
        os._exit(0)
    except Exception as error:
        print(repr(error), flush=True)
        os._exit(1)

elector = ELECTOR
sys.addaudithook(hold_background_import)
leader = elector.lead("e", lambda term: term.stopping.wait())
while not leader.is_leader and not leader.error:
    try:
        module, has_forked = fork_requests.get(timeout=0.01)
    except queue.Empty:
        continue
    print("status", lock_in_worker(), "in the import of", module, flush=True)
    has_forked.set()
print("leads" if leader.error is None else leader.error)
"""

    def output_with(self, elector):
        return self.output_of("-c", self.SCRIPT.replace("ELECTOR", elector))

    def test_no_thread_imports_for_a_shared_sidecar_on_tcp(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            host, port = free.getsockname()
        token = self.fleet.replica("a") / "token"
        token.write_text("secret")
        options = ["--for-clients", "*", "--listen", f"{host}:{port}", "--api-token-file", token]
        self.fleet.start("b", "dynamo-elector", "serve", *options)
        wait_for("the sidecar", lambda: is_listening((host, port), socket.AF_INET))

        output = self.output_with(f"Elector('{host}:{port}', token_file='token')")

        self.assertEqual(output, "leads\n")

    def test_no_thread_imports_for_the_auto_started_sidecar(self):
        self.assertEqual(self.output_with("Elector()"), "leads\n")


if __name__ == "__main__":
    unittest.main()
