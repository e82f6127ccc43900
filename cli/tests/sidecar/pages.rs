//! The web pages as a browser receives them, and their protection against cross-site requests.

use std::process::Stdio;

use dynamo_elector_rig::checks::{assert_contains, assert_lacks, case};
use dynamo_elector_rig::cli::{Place, Running, Server, Serving, wait_for, wait_until};
use rustix::process::Signal;

use crate::support::{assert_status, open_form};

/// The page of the election `jobs/eu`.
const ELECTION_PAGE: &str = "/ui/election?name=jobs%2Feu";
/// The header that a browser sends when it submits a form to the server that has served the form.
const SAME_ORIGIN: &str = "Sec-Fetch-Site: same-origin\r\n";
/// The options that enable the web pages' forms for operators. [`place_with_api_token`] writes the file `token`.
const WITH_FORMS: &[&str] = &["--api-token-file", "token"];

fn place_with_api_token() -> Place {
    let place = Place::new();
    place.write("token", "secret");
    place
}

/// Starts `serve` with the web pages' forms enabled, and waits until the process leads `jobs/eu`.
fn start_leader(place: &Place, owner: &str, options: &[&str]) -> Serving {
    let serve = ["serve", "--listen", "127.0.0.1:0", "--drain", "0s", "--name", "jobs/eu"];
    let leader = place.serve_on_port(owner, &[&serve, WITH_FORMS, options].concat());
    leader.wait_for_status("/leader?name=jobs%2Feu", 200);
    leader
}

/// Starts the verb `ui`, which serves pages about the whole table.
fn start_ui(place: &Place, options: &[&str]) -> (Running, Server) {
    let socket = place.path().join("ui.sock");
    let mut command = place.command("ui --listen");
    command.arg(format!("unix:{}", socket.display())).args(options).stderr(Stdio::null());
    let running = Running::start(command);

    let server = Server::Unix(socket);
    wait_until("the redirect to the pages", || server.send("GET /", "").is_ok_and(|response| response.status == 307));
    (running, server)
}

/// Returns a page as soon as it contains `text`.
#[track_caller]
fn page_with(server: &Server, path: &str, text: &str) -> String {
    wait_for(text, || Some(server.get(path).body).filter(|page| page.contains(text)))
}

/// The part of a page from the first `start` to the following `end`.
#[track_caller]
fn between<'a>(page: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = page.split_once(start).expect(page);
    let (part, _) = rest.split_once(end).expect(page);
    part
}

fn without_tags(page: &str) -> String {
    page.split('<').filter_map(|part| part.split_once('>')).map(|(_tag, text)| text).collect()
}

#[test]
fn pages_have_all_without_script_and_nothing_inline() {
    let place = place_with_api_token();
    let leader = start_leader(&place, "web-3", &["--advertise", "http://web-3.example"]);
    page_with(&leader.server, ELECTION_PAGE, ">current<");

    for (path, texts) in [
        ("/ui/", &["web-3</span>", "href=\"http://web-3.example\"", "jobs/eu has a leader", " left", "datetime="][..]),
        (
            ELECTION_PAGE,
            &[
                "web-3</strong>",
                "Fencing token",
                "Terms",
                "operate?do=hand-off&amp;name=jobs%2Feu",
                "Pause the election",
                "Take this process out",
            ],
        ),
        (
            "/ui/operate?do=pause&name=jobs%2Feu",
            &["method=\"post\"", "type=\"password\"", "name=\"by\"", "no process leads"],
        ),
        ("/ui/election?name=other", &["There is no such election here."]),
    ] {
        let _case = case!(path);
        let page = leader.server.get(path).body;

        for text in texts {
            assert_contains(&page, text);
        }
        for inline in [" style=", " onclick=", "<style", "javascript:"] {
            assert_lacks(&page, inline);
        }
        let links_to_script = page.matches("<script src=\"live.js\" defer></script>").count();
        assert_eq!(page.matches("<script").count(), links_to_script, "the page has another script: {page}");
    }
}

#[test]
fn all_pages_and_files_have_strict_headers() {
    let place = place_with_api_token();
    let leader = start_leader(&place, "a", &[]);

    for (path, status) in [
        ("/ui", 308),
        ("/ui/", 200),
        (ELECTION_PAGE, 200),
        ("/ui/election?name=x", 404),
        ("/ui/live.js", 200),
        ("/ui/style.css", 200),
        ("/ui/icon.svg", 200),
    ] {
        let _case = case!(path);
        let response = leader.server.get(path);

        assert_status(&response, status);
        let policy = response.header("content-security-policy").unwrap();
        assert_contains(policy, "default-src 'none'");
        assert_contains(policy, "frame-ancestors 'none'");
        assert_lacks(policy, "unsafe");
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(response.header("referrer-policy"), Some("same-origin"));
        assert_eq!(response.header("set-cookie"), None);
    }
}

#[test]
fn text_of_records_is_escaped() {
    let markup = "<script>alert(1)</script>\"'&";
    let encoded_markup = "%3Cscript%3Ealert%281%29%3C%2Fscript%3E%22%27%26";
    let place = place_with_api_token();
    let leader = start_leader(&place, "<img src=x>", &["--advertise", markup, "--name", markup]);

    let election_page = format!("/ui/election?name={encoded_markup}");
    let form_page = format!("/ui/operate?do=pause&name={encoded_markup}");
    for path in ["/ui/", &election_page, &form_page] {
        let _case = case!(path);
        let page = page_with(&leader.server, path, "&lt;img src=x&gt;");
        assert_contains(&page, "&lt;script&gt;alert(1)&lt;/script&gt;&quot;");
        assert_lacks(&page, "<img src=x");
        assert_lacks(&page, "<script>");
    }
}

#[test]
fn forms_of_other_pages_are_refused() {
    let place = place_with_api_token();
    let leader = start_leader(&place, "a", &[]);
    let term = leader.server.get("/v1/status?name=jobs%2Feu").json()["fencing_token"].to_string();
    page_with(&leader.server, ELECTION_PAGE, ">current<");
    let fields = open_form(&leader.server, "/ui/operate?do=take-out&name=jobs%2Feu");
    // Of two fields with the same name, the first counts.
    let form = |api_token: &str, term: &str| format!("term={term}&token={api_token}&{fields}");
    let submit = |headers: &str, form: &str| leader.server.post_form("/ui/operate", headers, form);
    let own_origin = "Host: localhost\r\nOrigin: http://localhost\r\n";
    let valid_form = form("secret", &term);

    // The form is valid, but does not come from a page of this server.
    for (headers, status) in [
        ("", 403),
        ("Origin: null\r\n", 403),
        ("Origin: http://evil.example\r\n", 403),
        ("Sec-Fetch-Site: cross-site\r\nOrigin: http://localhost\r\n", 403),
        ("Sec-Fetch-Site: same-site\r\n", 403),
        ("Host: evil.example\r\nOrigin: http://evil.example\r\n", 421),
    ] {
        let _case = case!(headers);
        assert_status(&submit(headers, &valid_form), status);
    }

    // The form comes from this server, but is not valid.
    for (invalid_form, status) in [
        (form("wrong", &term), 401),
        (form("", &term), 401),
        (form("secret", "77"), 409),
        (valid_form.replace("do=take-out", "do=explode"), 404),
        (valid_form.replace("form=", "other="), 400),
        (format!("{valid_form}&reason={}", "x".repeat(5_000)), 413),
    ] {
        let _case = case!(invalid_form);
        assert_status(&submit(own_origin, &invalid_form), status);
    }
    assert_contains(submit(own_origin, &form("wrong", &term)).body, "The token is wrong");

    // A link with the same fields only shows the form.
    assert_status(&leader.server.get(&format!("/ui/operate?{valid_form}")), 200);
    assert_eq!(leader.server.get("/leader").status, 200, "a refused form or a link has ended the term");

    let accepted = submit(own_origin, &valid_form);
    assert_status(&accepted, 303);
    assert_eq!(accepted.header("location"), Some("election?name=jobs%2feu&asked=take-out"));
    leader.wait_for_status("/leader", 503);
    page_with(&leader.server, "/ui/election?name=jobs%2Feu&asked=take-out", "was taken out");
}

#[test]
fn ui_operates_elections_without_script() {
    let place = place_with_api_token();
    let _leader = start_leader(&place, "web-3", &[]);
    let (_ui, server) = start_ui(&place, WITH_FORMS);
    // The operator's name is `<b>alice`, which the pages must escape.
    let submit = |action: &str, fields: &str| {
        let hidden = open_form(&server, &format!("/ui/operate?do={action}&name=jobs%2Feu"));
        let form = format!("{hidden}&token=secret&by=%3Cb%3Ealice&{fields}");
        server.post_form("/ui/operate", SAME_ORIGIN, &form)
    };

    let page = page_with(&server, ELECTION_PAGE, "operate?do=transfer&amp;name=jobs%2Feu");
    assert_lacks(page, "Take this process out");
    page_with(&server, "/ui/operate?do=transfer&name=jobs%2Feu", "name=\"to\"");

    // No candidate has this name, so the leader stays.
    let transfer = submit("transfer", "to=%3Cimg+src%3Dx%3E+&reason=%3Cscript%3E");
    assert_status(&transfer, 303);
    assert_eq!(transfer.header("location"), Some("election?name=jobs%2feu"));
    page_with(&server, ELECTION_PAGE, "&lt;b&gt;alice asked &lt;img src=x&gt; to lead");
    let page = page_with(&server, ELECTION_PAGE, "Refused: &lt;img src=x&gt; did not accept");
    assert_contains(&page, "web-3</strong>");
    assert_contains(&page, ": &lt;script&gt;. ");
    for markup in ["<img src=x", "<b>", "<script>"] {
        assert_lacks(&page, markup);
    }

    let too_long_reason = "x".repeat(257);
    assert_status(&submit("pause", &format!("reason={too_long_reason}")), 400);
    assert_status(&submit("pause", "reason=new+kernel"), 303);
    let page = page_with(&server, ELECTION_PAGE, "none (paused)");
    assert_contains(&page, "Paused by &lt;b&gt;alice ");
    assert_contains(&page, ": new kernel</p>");
    page_with(&server, "/ui/", "jobs/eu is paused");

    assert_status(&submit("resume", ""), 303);
    page_with(&server, ELECTION_PAGE, "web-3</strong>");
}

#[test]
fn ui_changes_checkpoints_and_the_count_of_stopped_shards_only() {
    const GROUP_PAGE: &str = "/ui/shards?name=e";
    const SHARD_PAGE: &str = "/ui/shard?name=e&shard=1";
    let place = place_with_api_token();
    let mut member = place.supervise(&["--shards", "2", "--rebalance-delay", "0"], "echo started >> log; sleep 1000");
    place.wait_for_line("log", "started");
    let (_ui, server) = start_ui(&place, WITH_FORMS);
    let submit = |action: &str| {
        let hidden = open_form(&server, &format!("/ui/operate-shards?name=e&do={action}"));
        server.post_form("/ui/operate-shards", SAME_ORIGIN, &format!("token=secret&do={action}&{hidden}"))
    };
    let largest_checkpoint = "€".repeat(256);
    let set_checkpoint = format!("set-checkpoint&shard=1&value={}", "%E2%82%AC".repeat(256));

    // While the shards run, the pages neither offer nor accept a change.
    page_with(&server, GROUP_PAGE, "href=\"shard?name=e&amp;shard=1\"");
    let page = page_with(&server, SHARD_PAGE, "do=pause&amp;name=e&amp;shard=1");
    assert_lacks(page, "do=set-checkpoint");
    assert_status(&server.get("/ui/shard?name=e&shard=2"), 404);
    assert_status(&submit(&set_checkpoint), 409);
    assert_status(&submit("count&count=3"), 409);
    assert_status(&submit("count&count=x"), 400);
    assert_status(&server.get("/ui/operate-shards?name=e&do=count&shard=1"), 404);
    assert_status(&server.post_form("/ui/operate-shards", SAME_ORIGIN, "name=e&token=wrong&do=pause"), 401);
    assert_status(&server.post_form("/ui/operate-shards", "", "name=e&token=secret&do=pause"), 403);

    // The checkpoint of a paused shard can be set and deleted.
    assert_eq!(submit("pause&shard=1").header("location"), Some("shard?name=e&shard=1"));
    page_with(&server, SHARD_PAGE, "Done: paused; the work has stopped");
    page_with(&server, SHARD_PAGE, "do=set-checkpoint");
    assert_status(&submit(&set_checkpoint), 303);
    assert_eq!(place.run("shards e checkpoint 1").stdout, largest_checkpoint);
    let page = page_with(&server, SHARD_PAGE, "768 bytes");
    assert_contains(&page, "Saved");
    assert_lacks(&page, "€€");
    assert_status(&submit("delete-checkpoint&shard=1"), 303);
    place.run("shards e checkpoint 1").ends_with(1);

    // The number of shards can change only when shard 0 is paused too. `member` still has the old number, so it exits.
    assert_lacks(server.get(GROUP_PAGE).body, "do=count");
    assert_status(&submit("pause"), 303);
    page_with(&server, GROUP_PAGE, "do=count");
    assert_status(&submit("count&count=3"), 303);
    assert_ne!(member.code(), 0);
    page_with(&server, GROUP_PAGE, "3 shards on 0 members, 3 shards paused");
    assert_status(&submit("resume"), 303);
    page_with(&server, GROUP_PAGE, "3 shards unowned");
}

#[test]
fn outcome_of_a_pause_of_a_job_or_a_shard_stays_with_its_age_after_a_resume() {
    const OUTCOME: &str = "Done: paused";
    struct Case {
        page: &'static str,
        form: &'static str,
        subject: &'static str,
        resume: &'static str,
    }
    let place = place_with_api_token();
    place.write("crontab", "#: name=bill\n@every 1s echo ran >> runs\n");
    let _cron = place.logged(place.command("cron --name nightly crontab"));
    let _member = place.supervise(&["--shards", "1", "--rebalance-delay", "0"], "echo started >> log; sleep 1000");
    place.wait_for_line("runs", "ran");
    place.wait_for_line("log", "started");
    let (_ui, server) = start_ui(&place, WITH_FORMS);

    for Case { page, form, subject, resume } in [
        Case { page: "job", form: "operate-job", subject: "name=nightly&job=bill", resume: "jobs nightly resume bill" },
        Case { page: "shard", form: "operate-shards", subject: "name=e&shard=0", resume: "shards e resume 0" },
    ] {
        let path = format!("/ui/{page}?{subject}");
        page_with(&server, &path, "do=pause");
        let hidden = open_form(&server, &format!("/ui/{form}?do=pause&{subject}"));
        let fields = format!("{hidden}&by=alice&token=secret");
        assert_status(&server.post_form(&format!("/ui/{form}"), SAME_ORIGIN, &fields), 303);
        page_with(&server, &path, OUTCOME);
        page_with(&server, &path, "do=resume");

        place.run(resume).ok();

        let page = page_with(&server, &path, "do=pause");
        assert_contains(between(&page, OUTCOME, "</p>"), "(as of ");
    }
}

#[test]
fn all_trouble_is_at_the_top_and_free_locks_are_folded() {
    // The table gets a free lock, a shard without an owner, and a job that fails.
    let place = Place::new();
    place.run("lock a-lock -- true").ok();
    let _member = place.supervise(&["--shards", "2", "--max-shards", "1", "--rebalance-delay", "0"], "sleep 1000");
    place.write("crontab", "#: name=bill\n@every 1s exit 3\n");
    let _cron = place.logged(place.command("cron --name nightly crontab"));
    place.wait_for_line("output", "exit code 3");
    wait_until("the group", || place.run("shards e list").stdout.contains("unowned"));

    let (_ui, server) = start_ui(&place, &["--scan-every", "1s"]);
    page_with(&server, "/ui/", "Without an owner");
    let page = page_with(&server, "/ui/", "bill is failing");

    let troubles = between(&page, "<ul class=\"troubles\"", "</ul>");
    assert_contains(troubles, "shards?name=e");
    assert_contains(troubles, "jobs?name=nightly");
    assert_contains(between(&page, "id=\"row-nightly\"", "</th>"), "mark bad");
    assert_contains(between(&page, "<details id=\"free\">", "</details>"), "a-lock");
    // A search expands the section with the free locks.
    assert_contains(server.get("/ui/?search=lock").body, "<details id=\"free\" open>");
}

#[test]
fn page_of_a_lock_speaks_of_holders() {
    let place = place_with_api_token();
    place.run("lock deploy -- true").ok();
    let (_ui, server) = start_ui(&place, WITH_FORMS);

    for path in ["/ui/election?name=deploy", "/ui/operate?do=pause&name=deploy"] {
        let text = without_tags(&page_with(&server, path, "A holder goes on until it is done"));
        // The first word matches "Leader" and "leader".
        for word_of_elections in ["eader", "resigned", "Terms"] {
            assert_lacks(&text, word_of_elections);
        }
    }
}

#[test]
fn ui_shows_the_whole_table_and_without_token_changes_nothing() {
    let place = place_with_api_token();
    let leader = start_leader(&place, "web-3", &["--name", "orders"]);
    leader.wait_for_status("/leader?name=orders", 200);
    let (_ui, server) = start_ui(&place, &[]);

    let page = page_with(&server, "/ui/", "All 2 elections have a leader");
    for text in ["orders", "jobs/eu", "web-3", "a table scan every "] {
        assert_contains(&page, text);
    }

    assert_lacks(server.get("/ui/election?name=orders").body, "operate");
    assert_status(&server.post_form("/ui/operate", SAME_ORIGIN, "do=pause&name=orders&term=1&token=secret"), 401);

    leader.signal(Signal::TERM);
    page_with(&server, "/ui/election?name=orders", "<strong>no leader</strong>");
}
