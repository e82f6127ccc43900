"""Each form acts at most once, and only on what it has shown: forms.py PROGRAM MOCK_TABLE [WORD]"""
import itertools
import json
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from urllib.parse import urlencode

from browser import request, wait_for
from cases import IS_DEEP, Cases, Setup, set_up
from fleet import TOKEN, ask, leads
from mock_table import OUTAGES

ENTER = "\ue007"
CRONTAB = """
CRON_TZ=UTC
#: name=quick
0 0 29 2 * true
#: name=slow
0 0 29 2 * sleep 1000
"""
# A request that the server runs in the background has been sent after this many seconds.
SETTLE = 0.7
Step = Callable[[], object]
# A brief run sends one form of each handler twice.
BRIEFLY_SENT_TWICE = ["hand off", "take out", "trigger job", "count"]
# These notice a change in the same way as another form, so a brief run leaves them out.
SIMILAR_FORMS = ["transfer", "bring back", "pause lock", "resume lock", "pause all shards", "resume all shards",
                 "delete checkpoint"]
# What all requests get after a lost response, and the forms that meet it in a brief run. Throttling takes 15 s.
AFTER_LOST_RESPONSE = [
    ("server errors", "500 InternalServerError", ["pause election", "pause job", "set checkpoint"]),
    ("throttling", "400 ProvisionedThroughputExceededException", ["pause election"]),
    ("a denial", "400 AccessDeniedException", ["hand off", "resume election", "resume job", "pause shard", "count"]),
]


@dataclass
class Form:
    name: str
    path: str
    # Reads the part of the stored state that the form changes.
    state: Step
    # Brings the subject into a state in which the form applies. After the form has acted, this undoes its effect.
    prepare: Step = lambda: None
    # What another operator does while the form is open.
    change: Step = lambda: None
    # Whether the form acts in spite of that change.
    survives_change: bool = False
    # A text that the form's page must have after `prepare`.
    shows: str = ""
    # What the user types. A function gives the text when the form is filled in.
    typed: dict[str, str | Callable[[], str]] = field(default_factory=dict)
    # The sidecar that has the form, unless `ui` has it.
    server: str | None = None
    # How many writes the form makes. The last one has the effect.
    writes: int = 1


class Operator:
    """The subjects of all forms, and what a second operator does with them."""

    def __init__(self, setup: Setup) -> None:
        self.fleet = fleet = setup.fleet
        self.sidecars = {owner: fleet.serve(owner, "jobs") for owner in ("web-a", "web-b")}
        self.own = fleet.serve("web-c", "own")
        fleet.run("lock", "deploy", "--", "true")
        fleet.cron("cron-a", "nightly", CRONTAB)
        fleet.member("web-d", "orders", "--shards", "2")
        fleet.member("web-e", "idle", "--shards", "2")
        fleet.run("shards", "idle", "pause", "0", "1")
        self.leader()

    def read(self, *words: str) -> dict:
        return json.loads(self.fleet.run(*words, "--json", statuses=(0, 1)))

    def leader(self) -> str:
        leaders = wait_for("a leader", lambda: [name for name, url in self.sidecars.items() if leads(url, "jobs")])
        return leaders[0]

    def standby(self) -> str:
        return "web-b" if self.leader() == "web-a" else "web-a"

    def term(self) -> int:
        return self.read("status", "jobs")["fencing_token"]

    def hand_off(self) -> None:
        self.fleet.run("hand-off", "jobs")

    def pause(self, name: str) -> str | None:
        return (self.read("status", name)["pause"] or {}).get("id")

    def resume(self, name: str) -> None:
        self.fleet.run("resume", name)
        if name == "jobs":
            self.leader()

    def pause_anew(self, name: str) -> None:
        self.fleet.run("resume", name)
        self.fleet.run("pause", name, "--yes", "--by", "bob", "--keep-leader")

    def is_taken_out(self) -> bool:
        return "taken this process out" in str(ask(f"{self.own}/readyz"))

    def own_process(self, *actions: str) -> None:
        for action in actions:
            request(f"{self.own}/v1/{action}", method="POST", Authorization=f"Bearer {TOKEN}")
        if actions[-1] == "resume":
            wait_for("the own process", lambda: leads(self.own, "own"))

    def job(self, name: str) -> dict:
        return next(job for job in self.read("jobs", "nightly", "list")["jobs"] if job["name"] == name)

    def requested_runs(self) -> int:
        job = self.job("quick")
        return job["runs"] + len(job["running"]) + job["triggers_left"]

    def run_quick_job(self) -> None:
        self.fleet.jobs("nightly", "trigger", "quick")
        wait_for("the run", lambda: (job := self.job("quick")) and not job["running"] and not job["triggers_left"])

    def slow_runs(self) -> list[str]:
        return [run["run"] for run in self.job("slow")["running"]]

    def start_slow_job_anew(self) -> None:
        self.fleet.run("jobs", "nightly", "cancel", "slow", statuses=(0, 1))
        self.fleet.jobs("nightly", "trigger", "slow")
        wait_for("the run", self.slow_runs)

    def job_pause(self) -> str | None:
        return (self.job("quick")["paused"] or {}).get("by")

    def pause_job_anew(self) -> None:
        self.fleet.jobs("nightly", "resume", "quick")
        self.fleet.jobs("nightly", "pause", "quick", "--by", "bob", "--reason", "a test")

    def shards(self, group: str, *commands: str) -> None:
        for command in commands:
            self.fleet.run("shards", group, *command.split(), statuses=(0, 3))  # 3: a shard was already paused

    def paused_shards(self) -> list[str]:
        shards = self.read("shards", "orders", "list")["shards"]
        return [shard["name"] for shard in shards if shard["state"] == "paused"]

    def checkpoint(self) -> str:
        return self.fleet.run("shards", "idle", "checkpoint", "0", statuses=(0, 1))

    def count(self) -> int:
        return self.read("shards", "idle", "list")["count"]


def election_forms(other: Operator) -> list[Form]:
    by = {"by": "alice"}
    forms = [
        Form("hand off", "operate?do=hand-off&name=jobs", other.term, change=other.hand_off, shows="web-", typed=by),
        Form("transfer", "operate?do=transfer&name=jobs", other.term, change=other.hand_off,
             typed={"to": other.standby, **by}),
        Form("take out", "operate?do=take-out&name=own", other.is_taken_out, lambda: other.own_process("resume"),
             lambda: other.own_process("pause", "resume"), server=other.own),
        Form("bring back", "operate?do=bring-back&name=own", other.is_taken_out, lambda: other.own_process("pause"),
             lambda: other.own_process("resume", "pause"), server=other.own),
    ]

    def pause_and_resume(kind: str, name: str, new_term: Step) -> list[Form]:
        return [
            Form(f"pause {kind}", f"operate?do=pause&name={name}", lambda: other.pause(name),
                 lambda: other.resume(name), new_term, survives_change=True, typed=by),
            Form(f"resume {kind}", f"operate?do=resume&name={name}", lambda: other.pause(name),
                 lambda: other.pause_anew(name), lambda: other.pause_anew(name), shows="by bob", typed=by),
        ]

    forms += pause_and_resume("election", "jobs", other.hand_off)
    return forms + pause_and_resume("lock", "deploy", lambda: other.fleet.run("lock", "deploy", "--", "true"))


def job_forms(other: Operator) -> list[Form]:
    path = "operate-job?name=nightly&do="
    return [
        Form("trigger job", f"{path}trigger&job=quick", other.requested_runs, change=other.run_quick_job,
             survives_change=True),
        Form("cancel job", f"{path}cancel&job=slow", other.slow_runs, other.start_slow_job_anew,
             other.start_slow_job_anew, shows="trigger-"),
        Form("pause job", f"{path}pause&job=quick", other.job_pause,
             lambda: other.fleet.jobs("nightly", "resume", "quick"), other.run_quick_job, survives_change=True,
             typed={"by": "alice"}),
        Form("resume job", f"{path}resume&job=quick", other.job_pause, other.pause_job_anew, other.pause_job_anew,
             shows="by bob"),
    ]


def shard_forms(other: Operator) -> list[Form]:
    def orders(*commands: str) -> Step:
        return lambda: other.shards("orders", *commands)

    def idle(command: str) -> Step:
        return lambda: other.shards("idle", command)

    path, stopped = "operate-shards?name=orders&do=", "operate-shards?name=idle&do="
    new_owner = orders("drain web-d", "undrain web-d")
    return [
        Form("pause shard", f"{path}pause&shard=0", other.paused_shards, orders("resume 0 1"), new_owner, True),
        Form("resume shard", f"{path}resume&shard=0", other.paused_shards, orders("pause 0"),
             orders("resume 0", "pause 0")),
        Form("pause all shards", f"{path}pause", other.paused_shards, orders("resume 0 1"), new_owner, True),
        Form("resume all shards", f"{path}resume", other.paused_shards, orders("pause 0 1"),
             orders("resume 1", "pause 1")),
        Form("set checkpoint", f"{stopped}set-checkpoint&shard=0", other.checkpoint, idle("set-checkpoint 0 1"),
             idle("set-checkpoint 0 2"), shows="1 byte", typed={"value": "7"}, writes=2),
        Form("delete checkpoint", f"{stopped}delete-checkpoint&shard=0", other.checkpoint, idle("set-checkpoint 0 1"),
             idle("set-checkpoint 0 2"), writes=2),
        Form("count", f"{stopped}count", other.count, idle("count 3"), idle("count 4"), typed={"count": "5"}),
    ]


class User:
    """An operator with a browser. `ui` and `other_ui` are the only processes that write through the mock."""

    def __init__(self, setup: Setup) -> None:
        self.browser, self.table = setup.browser, setup.table
        self.ui, self.other_ui = setup.table.ui(), setup.table.ui("other-ui")
        self.tab = self.browser.open("about:blank", "window")
        self.typed: dict[str, str] = {}

    def use_script(self, is_used: bool) -> None:
        self.browser.go(self.tab, "about:blank")
        self.browser.tool("Emulation.setScriptExecutionDisabled", value=not is_used)

    def open(self, form: Form) -> None:
        form.prepare()
        self.typed = {name: text if isinstance(text, str) else text() for name, text in form.typed.items()}
        url = f"{form.server or self.ui}/ui/{form.path}"

        def is_current() -> bool:
            """A server learns of a new leader only at its next read."""
            self.browser.go(self.tab, url)
            if not self.browser.count(self.tab, "form.confirm"):
                return False
            return form.name not in ("hand off", "transfer") or self.fields()["term"] == str(form.state())

        wait_for("the form", is_current)
        self.fill_in()

    def fill_in(self) -> None:
        for name, text in {**self.typed, "token": TOKEN}.items():
            self.browser.run(self.tab, "const field = document.getElementById(arguments[0]); field.select()", name)
            self.browser.press(*text)

    def fields(self) -> dict[str, str]:
        return self.browser.run(self.tab, "return Object.fromEntries(new FormData(document.forms[0]))")

    def send(self) -> str:
        """Returns what the form or the next page says of the result."""
        self.browser.run(self.tab, "document.getElementById('form-error').textContent = ''")
        self.browser.press(ENTER)
        return self.result()

    def result(self) -> str:
        def final_text() -> str:
            if self.browser.count(self.tab, "form.confirm"):
                return self.browser.text(self.tab, "#form-error")
            is_waiting = "In progress" in self.browser.text(self.tab, "[id^=request-]")
            if is_waiting:
                self.browser.call("refresh", {})
            return "" if is_waiting else self.browser.text(self.tab)

        return wait_for("the result", final_text, 60)

    def go_back(self) -> None:
        self.browser.call("back", {})
        wait_for("the form", lambda: self.browser.count(self.tab, "form.confirm"))
        self.fill_in()

    def post(self, server: str, form: Form, fields: dict[str, str]) -> int:
        """Sends a form again, as a browser does after a lost response. Returns the final status."""
        url = f"{server}/ui/{form.path.split('?')[0]}"
        try:
            sent = urllib.request.Request(url, urlencode(fields).encode(), {"Sec-Fetch-Site": "same-origin"})
            return urllib.request.urlopen(sent, timeout=30).status
        except urllib.error.HTTPError as error:
            return error.code

    def assert_no_effect(self, form: Form, what: str, send: Step) -> None:
        before = form.state(), self.table.writes()
        send()
        time.sleep(SETTLE)
        after = form.state(), self.table.writes()
        assert after == before, f"{what} has changed the state and the count of writes from {before} to {after}"


def sent_twice(user: User, form: Form) -> None:
    """Without JavaScript: after Back, and again after another operator has undone the effect."""
    user.use_script(False)
    user.open(form)
    fields, before = user.fields(), form.state()
    user.send()
    wait_for("the effect", lambda: form.state() != before)

    user.go_back()
    user.assert_no_effect(form, "the form after Back", user.send)

    form.prepare()
    user.assert_no_effect(form, "a late copy", lambda: user.post(form.server or user.ui, form, fields))
    if not form.server:
        user.assert_no_effect(form, "a copy for another process", lambda: user.post(user.other_ui, form, fields))


def sent_after_change(user: User, form: Form) -> None:
    user.use_script(True)
    user.open(form)
    shown = user.browser.text(user.tab)
    form.change()

    if form.survives_change:
        before = form.state()
        user.send()
        wait_for("the effect", lambda: form.state() != before)
    else:
        results = []
        user.assert_no_effect(form, "an outdated form", lambda: results.append(user.send()))
        assert "Nothing was done" in results[0] or "Refused" in results[0], results
    assert form.shows in shown, f"the form does not name its subject: {shown}"


def clicked_twice(user: User, form: Form, has_script: bool) -> None:
    user.use_script(has_script)
    for delay in 0, 100, 200, 300, 400:
        user.open(form)
        before = form.state()
        x, y = user.browser.centre(user.tab, "form.confirm button")
        # The browser's own protocol does not wait for the navigation that the first click begins.
        for _ in range(2):
            for kind in "mousePressed", "mouseReleased":
                user.browser.tool("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=1)
            time.sleep(delay / 1000)
        user.result()
        time.sleep(SETTLE)
        assert form.state() == before + 1, f"{form.state() - before} runs after clicks {delay} ms apart"


def sent_in_trouble(user: User, form: Form, behaviour: str, cause: str) -> None:
    """The page names the cause, and claims no success."""
    user.use_script(True)
    user.open(form)
    before = form.state()
    user.table.behave(behaviour)
    try:
        user.send()
        latest = "return document.querySelector('#form-error, [id^=request-]')?.textContent ?? ''"
        result = wait_for("the error", lambda: user.browser.run(user.tab, latest))
    finally:
        user.table.behave("works")
    assert cause in result.lower() and "Done" not in result and "Accepted" not in result, result
    assert form.state() == before, form.state()


def response_of_the_table_is_lost(user: User, form: Form) -> None:
    """The trigger is stored, but `ui` can't know that, so the user sends the form again."""
    user.use_script(True)
    user.open(form)
    before = form.state()
    user.table.behave("loses-response 1 500 InternalServerError")
    try:
        first = user.send()
    finally:
        user.table.behave("works")
    user.fill_in()
    second = user.send()

    assert form.state() == before + 1, f"{form.state() - before} runs"
    assert "may have been done" in first, first
    assert "had been sent before" in second and "Open the form again" not in second, second


def write_is_applied_without_a_response(user: User, form: Form, error: str) -> None:
    """Whatever error the retry gets, the result is unknown. A second copy of the form does not deny the first."""
    latest = "return document.querySelector('#form-error, [id^=request-]')?.textContent ?? ''"
    user.use_script(True)
    user.open(form)
    before = form.state()

    user.table.behave(f"loses-response {form.writes} {error}")
    try:
        user.send()
        first = user.browser.run(user.tab, latest)
    finally:
        user.table.behave("works")

    wait_for("the effect", lambda: form.state() != before)
    assert "may have been done" in first and "Failed" not in first and "Nothing was done" not in first, first
    if user.browser.count(user.tab, "form.confirm"):
        user.fill_in()
        user.send()
        second = user.browser.run(user.tab, latest)
        assert "Nothing was done" not in second and "Not your pause" not in second, second


def command_is_applied_without_a_response(user: User, form: Form, command: str) -> None:
    """`command` does what `form` does."""
    form.prepare()
    before = form.state()

    user.table.behave("loses-response 1 400 AccessDeniedException")
    try:
        done = user.table.run(*command.split())
    finally:
        user.table.behave("works")

    assert form.state() != before, done
    assert done.returncode == 2 and "may have been done" in done.stderr, done


def run_lost_responses(cases: Cases, user: User, other: Operator, forms: dict[str, Form]) -> None:
    other.resume("jobs")
    # The forms that concern only their own process write nothing.
    writing = [form for form in forms.values() if not form.server]
    for form, (trouble, error, brief_forms) in itertools.product(writing, AFTER_LOST_RESPONSE):
        if IS_DEEP or form.name in brief_forms:
            name = f"{form.name}: a lost response, then {trouble}"
            cases.run(name, write_is_applied_without_a_response, user, form, error)

    commands = {
        "pause election": "pause jobs --yes",
        "pause job": "jobs nightly pause quick --reason test",
        "pause shard": "shards orders pause 0",
    }
    for name, command in commands.items():
        cases.run(f"{name}: a lost response of the command", command_is_applied_without_a_response, user, forms[name],
                  command)


def wrong_token_without_script(user: User, form: Form) -> None:
    user.use_script(False)
    user.open(form)
    before = form.state()
    user.browser.press("x", ENTER)
    wait_for("the refusal", lambda: "token is wrong" in user.browser.text(user.tab, "h1"))
    assert user.browser.count(user.tab, "form.confirm"), f"a dead end: {user.browser.text(user.tab)}"

    user.browser.run(user.tab, "document.getElementById('token').focus()")
    user.browser.press(*TOKEN, ENTER)

    wait_for("the effect", lambda: form.state() != before)


def outdated_without_script(user: User, form: Form) -> None:
    user.use_script(False)
    user.open(form)
    form.change()
    user.send()

    link = user.browser.run(user.tab, "return document.querySelector('main a').href")
    user.browser.go(user.tab, link)

    assert user.browser.count(user.tab, "form.confirm"), f"a dead end: {link}"


def name_is_only_spaces(user: User, form: Form) -> None:
    user.use_script(True)
    user.open(replace(form, typed={"by": "  "}))
    results = []

    user.assert_no_effect(form, "a form without a name", lambda: results.append(user.send()))

    assert "name is empty" in results[0], results


def reason_has_too_many_bytes(user: User, form: Form) -> None:
    """The form refuses the reasons that the server would refuse, and no others."""
    user.use_script(True)
    for reason, is_valid in ("€" * 85 + "x", True), ("€" * 85 + "xx", False):
        user.open(replace(form, typed={"by": "alice", "reason": reason}))
        assert user.browser.run(user.tab, "return document.forms[0].checkValidity()") == is_valid, len(reason.encode())


def held_lock_is_paused(user: User, other: Operator) -> None:
    other.resume("deploy")
    other.fleet.start("ci", "lock", "deploy", "--", "sleep", "1000")
    wait_for("the holder", lambda: other.read("status", "deploy")["state"] == "held")
    user.use_script(True)
    user.open(Form("", "operate?do=pause&name=deploy", lambda: None, typed={"by": "alice"}))
    result = user.send()

    assert "paused; the holder goes on" in result and "Refused" not in result, result
    assert not user.browser.count(user.tab, ".problem"), result
    user.browser.go(user.tab, f"{user.other_ui}/ui/election?name=deploy")
    wait_for("the pause", lambda: "Paused by alice" in user.browser.text(user.tab))
    assert "hand off" not in user.browser.text(user.tab), user.browser.text(user.tab)
    other.fleet.run("pause", "deploy", "--yes", statuses=(1,))


def main() -> None:
    cases = Cases()
    with set_up() as setup:
        other = Operator(setup)
        user = User(setup)
        forms = {form.name: form for form in [*election_forms(other), *job_forms(other), *shard_forms(other)]}
        for name, form in forms.items():
            if IS_DEEP or name in BRIEFLY_SENT_TWICE:
                cases.run(f"{name}: sent twice", sent_twice, user, form)
            if IS_DEEP or name not in SIMILAR_FORMS:
                cases.run(f"{name}: sent after a change", sent_after_change, user, form)

        trigger = forms["trigger job"]
        cases.run("trigger job: clicked twice", clicked_twice, user, trigger, True)
        cases.run("trigger job: clicked twice without script", clicked_twice, user, trigger, False)
        cases.run("trigger job: lost response of the table", response_of_the_table_is_lost, user, trigger)
        troubles = [
            ("a role that may not write", setup.table.policy_of("viewer"), "denied"),
            ("expired credentials", OUTAGES["expired credentials"], "credentials"),
            ("throttling", OUTAGES["throttling"], "throttl"),
        ]
        troubled = [forms["pause election"], trigger, forms["pause shard"]]
        pairs = itertools.product(troubled, troubles) if IS_DEEP else zip(troubled, troubles, strict=True)
        for form, (trouble, behaviour, cause) in pairs:
            cases.run(f"{form.name}: {trouble}", sent_in_trouble, user, form, behaviour, cause)
        cases.run("pause lock: while it is held", held_lock_is_paused, user, other)
        cases.run("pause job: wrong token without script", wrong_token_without_script, user, forms["pause job"])
        cases.run("count: outdated without script", outdated_without_script, user, forms["count"])
        for name in "pause election", "pause job":
            cases.run(f"{name}: a name of only spaces", name_is_only_spaces, user, forms[name])
        cases.run("pause election: a reason of many bytes", reason_has_too_many_bytes, user, forms["pause election"])
        run_lost_responses(cases, user, other, forms)
    cases.finish()


main()
