"""The manual's rules for locks and databases: a program that follows them charges once, and a control charges twice.

Two requests want to charge one customer, and one of them pauses so that the race is certain. `databases` has the
applications. This Python must have the frameworks, and NODE_MODULES must have Express.
PACKAGES is the folder that packaging/build has filled.
"""

import contextlib
import json
import os
import re
import shutil
import sqlite3
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleet import ROOT, free_port, post, wait_for
from manual import SOURCES, install
from recipes import new_fleet

APPLICATIONS = Path(__file__).with_name("databases")


def setUpModule():
    global installed
    folder = unittest.enterModuleContext(tempfile.TemporaryDirectory())
    installed = install(Path(folder))
    (installed / "node_modules/express").symlink_to(Path(os.environ["NODE_MODULES"]) / "express")


class Shop:
    """An application in two workers of gunicorn, with its database. Each race has a new customer."""

    def __init__(self, fleet, module):
        self.folder = fleet.replica("shop")
        self.port = free_port()
        shutil.copytree(APPLICATIONS, self.folder, dirs_exist_ok=True)
        self.execute("PRAGMA journal_mode = WAL")  # so that a reader does not block a writer
        self.execute("CREATE TABLE customers (id INTEGER PRIMARY KEY, is_charged BOOLEAN NOT NULL)")
        options = ["--workers", "2", "--timeout", "120", "--bind", f"127.0.0.1:{self.port}"]
        fleet.start("shop", "gunicorn", *options, f"{module}:app")

    def execute(self, statement):
        with contextlib.closing(sqlite3.connect(self.folder / "shop.db", isolation_level=None)) as database:
            return database.execute(statement).lastrowid

    def charges(self, customer):
        file = self.folder / f"charges-{customer}"
        return len(file.read_text().splitlines()) if file.exists() else 0

    def race(self, route, pause, query=""):
        """Sends a request that pauses, and a second one meanwhile. Returns the number of charges and both statuses."""
        customer = self.execute("INSERT INTO customers (is_charged) VALUES (FALSE)")
        path = f"/{route}/{customer}?{query}"
        paused = self.folder / "paused"

        with ThreadPoolExecutor() as threads:
            first = threads.submit(post, self.port, path, {"Pause": pause})
            wait_for(f"the pause {pause}", paused.exists, 90)

            second = threads.submit(post, self.port, path)
            try:
                # After a second charge, that request may be waiting for the first one's transaction.
                wait_for("the second request", lambda: second.done() or self.charges(customer) == 2, 90)
            finally:
                paused.unlink()
            statuses = [first.result(), second.result()]

        return self.charges(customer), statuses


class Races(unittest.TestCase):
    """A request that pauses before the lock has read early. One that pauses after the lock may commit late."""

    EARLY_READ = "before-the-lock"
    LATE_COMMIT = "after-the-lock"

    @classmethod
    def start_shop(cls, module):
        cls.shop = Shop(cls.enterClassContext(new_fleet(installed)), module)

    def log(self):
        return (self.shop.folder / "log").read_text()

    def assert_charges_once(self, *race):
        charges, statuses = self.shop.race(*race)
        self.assertEqual(charges, 1, self.log())
        self.assertEqual(statuses, [200, 200], self.log())

    def assert_charges_twice(self, *race):
        """A request may fail after its charge, because SQLite refuses a write that is based on an old snapshot."""
        charges, _ = self.shop.race(*race)
        self.assertEqual(charges, 2, self.log())

    def assert_steps_are_those_of_the_page(self, beginning, steps):
        """Compares `steps` with the pieces of code in the page's list item that has this beginning.

        If the page's steps change, the application must follow them anew.
        """
        page = (ROOT / "docs/python.md").read_text()
        (item,) = re.findall(rf"^- {beginning}.*\n(?:  .*\n)*", page, re.MULTILINE)
        self.assertEqual(re.findall("`(.+?)`", item), steps)


class SQLAlchemy(Races):
    @classmethod
    def setUpClass(cls):
        cls.start_shop("with_sqlalchemy")

    def test_page_has_the_steps_that_the_application_follows(self):
        self.assert_steps_are_those_of_the_page("In SQLAlchemy", ["session.commit()", "session.expire_all()"])

    def test_route_that_follows_the_page_charges_once(self):
        for pause in [self.EARLY_READ, self.LATE_COMMIT]:
            for session in ["default", "no-expiry", "snapshot"]:
                with self.subTest(pause=pause, session=session):
                    self.assert_charges_once("by-the-page", pause, f"session={session}")

    def test_new_query_alone_charges_twice(self):
        self.assert_charges_twice("only-a-new-query", self.EARLY_READ)

    def test_commit_alone_charges_twice_if_it_expires_nothing(self):
        self.assert_charges_twice("without-expire-all", self.EARLY_READ, "session=no-expiry")

    def test_expire_all_alone_charges_twice_in_a_snapshot(self):
        self.assert_charges_twice("without-first-commit", self.EARLY_READ, "session=snapshot")

    def test_commit_in_teardown_charges_twice(self):
        self.assert_charges_twice("commit-in-teardown", self.LATE_COMMIT)


class Django(Races):
    @classmethod
    def setUpClass(cls):
        cls.start_shop("with_django")

    def test_page_has_the_steps_that_the_application_follows(self):
        on_a_class = '@method_decorator(non_atomic_requests, name="dispatch")'
        steps = ["ATOMIC_REQUESTS", "non_atomic_requests", on_a_class, "atomic()"]
        self.assert_steps_are_those_of_the_page("Django's", steps)

    def test_views_that_follow_the_page_charge_once(self):
        for pause in [self.EARLY_READ, self.LATE_COMMIT]:
            for route in ["by-the-page", "class-by-the-page"]:
                with self.subTest(pause=pause, route=route):
                    self.assert_charges_once(route, pause)

    def test_object_from_before_the_lock_charges_twice(self):
        self.assert_charges_twice("early-object", self.EARLY_READ)

    def test_atomic_request_charges_twice(self):
        self.assert_charges_twice("atomic-request", self.LATE_COMMIT)

    def test_mark_on_the_method_of_a_class_charges_twice(self):
        self.assert_charges_twice("marked-method", self.LATE_COMMIT)


class LockNames(unittest.TestCase):
    def setUp(self):
        self.fleet = self.enterContext(new_fleet(installed))

    def start_express(self):
        """Returns its port."""
        port = free_port()
        (self.fleet.replica("a") / "server.mjs").write_text(SOURCES["server.mjs"].replace("8000", str(port)))
        self.fleet.start("a", "node", "server.mjs")
        wait_for("the table", lambda: self.fleet.run("list").returncode == 0, 90)
        return port

    def customer_locks(self):
        """The number of acquisitions of each lock."""
        records = json.loads(self.fleet.run("list", "--json").stdout)["records"]
        return {record["name"]: record["fencing_token"] for record in records if record["name"] != "billing"}

    def test_express_takes_one_lock_for_all_spellings_of_an_id(self):
        port = self.start_express()
        spellings = ["7", "07", "7.0", "+7", "%207"]

        for spelling in spellings:
            self.assertEqual(post(port, f"/customers/{spelling}/charge"), 200, spelling)

        self.assertEqual(self.customer_locks(), {"customer/7": len(spellings)})

    def test_express_refuses_what_is_no_id(self):
        port = self.start_express()

        for text in ["abc", "7abc", "7.5", str(2**53 + 1)]:
            self.assertEqual(post(port, f"/customers/{text}/charge"), 404, text)

        self.assertEqual(self.customer_locks(), {})

    def call_with_all_spellings(self, module, call):
        """`call` is an expression with the variable `spelling`. Returns the number of calls."""
        spellings = [7, "7", "07", " 7"]
        (self.fleet.replica("a") / f"{module}.py").write_text(SOURCES[f"{module}.py"])
        script = f"import {module}\nfor spelling in {spellings}: {module}.{call}"
        self.assertEqual(self.fleet.start("a", "python", "-c", script).wait(90), 0)
        return len(spellings)

    def test_celery_task_takes_one_lock_for_all_spellings_of_an_id(self):
        calls = self.call_with_all_spellings("tasks", "charge.apply([spelling], throw=True)")

        self.assertEqual(self.customer_locks(), {"customer/7": calls})

    def test_lambda_handler_takes_one_lock_for_all_spellings_of_an_id(self):
        calls = self.call_with_all_spellings("handler", "handler({'customer': spelling}, None)")

        self.assertEqual(self.customer_locks(), {"customer/7": calls})


if __name__ == "__main__":
    unittest.main()
