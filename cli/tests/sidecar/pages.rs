//! Pages as a browser gets them, and requests that another page could make it send.

use std::process::Stdio;
use std::time::Duration;

use dynamo_elector_rig::cli::{Place, Response, Running, Server, Serving, wait_for, wait_until};

const HOSTILE: &str = "<script>alert(1)</script>\"'&";

fn start(place: &Place, owner: &str, options: &[&str]) -> Serving {
    place.write("token", "secret");
    let file = place.path().join("token").display().to_string();
    let usual = ["serve", "--listen", "127.0.0.1:0", "--drain", "0s", "--name", "jobs/eu", "--api-token-file", &file];
    let replica = place.serve_on_port(owner, &[&usual, options].concat());
    replica.wait_for_status("/leader?name=jobs%2Feu", 200);
    replica
}

/// A page, as soon as it has this text.
fn page_with(server: &Server, path: &str, text: &str) -> Response {
    wait_for(text, || Some(server.get(path)).filter(|page| page.body.contains(text)))
}

#[test]
fn pages_have_all_without_script_and_nothing_inline() {
    let place = Place::new();
    let replica = start(&place, "web-3", &["--advertise", "http://web-3.example"]);
    let election = "/ui/election?name=jobs%2Feu";
    page_with(&replica.server, election, ">current<");
    for (path, texts) in [
        ("/ui/", &["web-3</span>", "href=\"http://web-3.example\"", "jobs/eu has a leader", " left", "datetime="][..]),
        (
            election,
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
        let page = replica.server.get(path);
        for text in texts {
            assert!(page.body.contains(text), "{path} has no {text}: {}", page.body);
        }
        for inline in [" style=", " onclick=", "<style", "javascript:"] {
            assert!(!page.body.contains(inline), "{path} has {inline}");
        }
        assert_eq!(
            page.body.matches("<script src=\"live.js\" defer></script>").count(),
            page.body.matches("<script").count()
        );
    }
}

#[test]
fn all_pages_and_files_have_strict_headers() {
    let place = Place::new();
    let replica = start(&place, "a", &[]);
    for (path, status) in [
        ("/ui", 308),
        ("/ui/", 200),
        ("/ui/election?name=jobs%2Feu", 200),
        ("/ui/election?name=x", 404),
        ("/ui/live.js", 200),
        ("/ui/style.css", 200),
        ("/ui/icon.svg", 200),
    ] {
        let response = replica.server.get(path);
        assert_eq!(response.status, status, "{path}");
        let policy = response.header("content-security-policy").unwrap();
        assert!(policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"), "{path}: {policy}");
        assert!(!policy.contains("unsafe"), "{path}: {policy}");
        assert_eq!(response.header("x-content-type-options"), Some("nosniff"), "{path}");
        assert_eq!(response.header("referrer-policy"), Some("same-origin"), "{path}");
        assert_eq!(response.header("set-cookie"), None, "{path}");
    }
}

#[test]
fn text_of_records_is_escaped() {
    let place = Place::new();
    let replica = start(&place, "<img src=x>", &["--advertise", HOSTILE, "--name", HOSTILE]);
    let name = "/ui/election?name=%3Cscript%3Ealert%281%29%3C%2Fscript%3E%22%27%26";
    for path in ["/ui/", name, &name.replace("election?", "operate?do=pause&")] {
        let page = page_with(&replica.server, path, "&lt;img src=x&gt;").body;
        assert!(page.contains("&lt;script&gt;alert(1)&lt;/script&gt;&quot;"), "{path}: {page}");
        assert!(!page.contains("<img src=x") && !page.contains("<script>"), "{path}: {page}");
    }
}

#[test]
fn forms_of_other_pages_are_refused() {
    let place = Place::new();
    let replica = start(&place, "a", &[]);
    let status = replica.server.get("/v1/status?name=jobs%2Feu").json();
    let term = status["fencing_token"].to_string();
    let form = |token: &str, term: &str| format!("do=take-out&name=jobs%2Feu&term={term}&token={token}");
    let send = |headers: &str, form: String| replica.server.post_form("/ui/operate", headers, &form);
    let (here, good) = ("Host: localhost\r\nOrigin: http://localhost\r\n", form("secret", &term));

    for (headers, form, status) in [
        ("", good.clone(), 403),
        ("Origin: null\r\n", good.clone(), 403),
        ("Origin: http://evil.example\r\n", good.clone(), 403),
        ("Sec-Fetch-Site: cross-site\r\nOrigin: http://localhost\r\n", good.clone(), 403),
        ("Sec-Fetch-Site: same-site\r\n", good.clone(), 403),
        ("Host: evil.example\r\nOrigin: http://evil.example\r\n", good.clone(), 421),
        (here, form("wrong", &term), 401),
        (here, form("", &term), 401),
        (here, form("secret", "77"), 409),
        (here, form("secret", &term).replace("take-out", "explode"), 404),
        (here, "x".repeat(3_000) + &good, 404),
    ] {
        assert_eq!(send(headers, form).status, status, "{headers}");
    }
    assert!(send(here, form("wrong", &term)).body.contains("The token is wrong"));
    // A link must not change anything.
    assert_eq!(replica.server.get(&format!("/ui/operate?{good}")).status, 200);
    assert_eq!(replica.server.get("/leader").status, 200, "none of them had an effect");

    let done = send(here, good);
    assert_eq!((done.status, done.header("location")), (303, Some("election?name=jobs%2feu&asked=take-out")));
    replica.wait_for_status("/leader", 503);
    page_with(&replica.server, "/ui/election?name=jobs%2Feu&asked=take-out", "was taken out");
}

/// The pages about the whole table.
fn ui(place: &Place, options: &[&str]) -> (Running, Server) {
    let socket = place.path().join("ui.sock");
    let mut command = place.command("ui --listen");
    command.arg(format!("unix:{}", socket.display())).args(options).stderr(Stdio::null());
    let running = Running::start(command);
    let server = Server::Unix(socket);
    wait_for("the pages", || server.send("GET /", "").ok().filter(|response| response.status == 307));
    (running, server)
}

#[test]
fn ui_operates_elections_without_script() {
    let place = Place::new();
    let replica = start(&place, "web-3", &[]);
    let token = place.path().join("token").display().to_string();
    let (_ui, server) = ui(&place, &["--api-token-file", &token]);
    let page = "/ui/election?name=jobs%2Feu";
    let here = "Sec-Fetch-Site: same-origin\r\n";
    let send = |action: &str, rest: &str| {
        let term = replica.server.get("/v1/status").json()["fencing_token"].to_string();
        let form = format!("do={action}&name=jobs%2Feu&term={term}&token=secret&by=%3Cb%3Ealice&{rest}");
        server.post_form("/ui/operate", here, &form)
    };
    let shown = page_with(&server, page, "operate?do=transfer&amp;name=jobs%2Feu").body;
    assert!(!shown.contains("This process alone"), "{shown}");
    page_with(&server, "/ui/operate?do=transfer&name=jobs%2Feu", "name=\"to\"");

    let asked = send("transfer", "to=%3Cimg+src%3Dx%3E+&reason=%3Cscript%3E");
    assert_eq!((asked.status, asked.header("location")), (303, Some("election?name=jobs%2feu")));
    page_with(&server, page, "&lt;b&gt;alice asked &lt;img src=x&gt; to lead");
    let refused = page_with(&server, page, "Refused: &lt;img src=x&gt; did not accept").body;
    assert!(refused.contains("web-3</strong>") && refused.contains(": &lt;script&gt;. "), "{refused}");
    assert!(!refused.contains("<img src=x") && !refused.contains("<b>") && !refused.contains("<script>"), "{refused}");

    assert_eq!(send("pause", &format!("reason={}", "x".repeat(257))).status, 400);
    assert_eq!(send("pause", "reason=new+kernel").status, 303);
    let paused = page_with(&server, page, "none (paused)").body;
    assert!(paused.contains("Paused by &lt;b&gt;alice ") && paused.contains(": new kernel</p>"), "{paused}");
    page_with(&server, "/ui/", "jobs/eu is paused");
    assert_eq!(send("resume", "").status, 303);
    page_with(&server, page, "web-3</strong>");
}

#[test]
fn ui_changes_checkpoints_and_the_count_of_stopped_shards_only() {
    let place = Place::new();
    place.write("token", "secret");
    let mut member = place.supervise(&["--shards", "2", "--rebalance-delay", "0"], "echo started >> log; sleep 1000");
    place.wait_for_line("log", "started");
    let (_ui, server) = ui(&place, &["--api-token-file", &place.path().join("token").display().to_string()]);
    let here = "Sec-Fetch-Site: same-origin\r\n";
    let send = |form: &str| server.post_form("/ui/operate-shards", here, &format!("name=e&token=secret&do={form}"));
    let (group, shard) = ("/ui/shards?name=e", "/ui/shard?name=e&shard=1");
    page_with(&server, group, "href=\"shard?name=e&amp;shard=1\"");
    assert!(!page_with(&server, shard, "do=pause&amp;name=e&amp;shard=1").body.contains("do=set-checkpoint"));
    assert_eq!(server.get("/ui/shard?name=e&shard=2").status, 404);

    let largest = "€".repeat(256);
    let set = format!("set-checkpoint&shard=1&value={}", "%E2%82%AC".repeat(256));
    for (form, status) in [(&set[..], 409), ("count&count=3", 409), ("count&count=x", 400), ("count&shard=1", 404)] {
        assert_eq!(send(form).status, status, "{form}");
    }
    assert_eq!(server.post_form("/ui/operate-shards", here, "name=e&token=wrong&do=pause").status, 401);
    assert_eq!(server.post_form("/ui/operate-shards", "", "name=e&token=secret&do=pause").status, 403);
    assert_eq!(send("pause&shard=1").header("location"), Some("shard?name=e&shard=1"));
    page_with(&server, shard, "Done: paused; the work has stopped");
    page_with(&server, shard, "do=set-checkpoint");
    assert_eq!(send(&set).status, 303);
    assert_eq!(place.run("shards e checkpoint 1").stdout, largest);
    let page = page_with(&server, shard, "768 bytes").body;
    assert!(page.contains("Saved") && !page.contains("€€"), "{page}");
    assert_eq!(send("delete-checkpoint&shard=1").status, 303);
    assert_eq!(place.run("shards e checkpoint 1").code, 1);

    assert!(!server.get(group).body.contains("do=count"), "shard 0 runs");
    assert_eq!(send("pause").status, 303);
    page_with(&server, group, "do=count");
    assert_eq!(send("count&count=3").status, 303);
    assert_ne!(member.code(), 0);
    page_with(&server, group, "3 shards on 0 members, 3 shards paused");
    assert_eq!(send("resume").status, 303);
    page_with(&server, group, "3 shards unowned");
}

#[test]
fn pause_of_a_job_or_a_shard_is_reported_only_while_it_holds() {
    let place = Place::new();
    place.write("token", "secret");
    place.write("crontab", "#: name=bill\n@every 1s echo ran >> runs\n");
    let _cron = place.logged(place.command("cron --name nightly crontab"));
    let _member = place.supervise(&["--shards", "1", "--rebalance-delay", "0"], "echo started >> log; sleep 1000");
    place.wait_for_line("runs", "ran");
    place.wait_for_line("log", "started");
    let (_ui, server) = ui(&place, &["--api-token-file", &place.path().join("token").display().to_string()]);

    let outcome = "Done: paused";
    for (page, form, subject, resume) in [
        ("job", "operate-job", "name=nightly&job=bill", "jobs nightly resume bill"),
        ("shard", "operate-shards", "name=e&shard=0", "shards e resume 0"),
    ] {
        let page = format!("/ui/{page}?{subject}");
        page_with(&server, &page, "do=pause");
        let fields = format!("do=pause&{subject}&by=alice&token=secret");
        let response = server.post_form(&format!("/ui/{form}"), "Sec-Fetch-Site: same-origin\r\n", &fields);
        assert_eq!(response.status, 303, "{}", response.body);
        page_with(&server, &page, outcome);

        // By then the page shows a read from after the pause, which could outdate the outcome.
        std::thread::sleep(Duration::from_secs(2));
        let later = server.get(&page).body;
        assert!(later.contains(outcome), "{later}");

        place.run(resume).ok();
        wait_until("a page without the outcome", || !server.get(&page).body.contains(outcome));
    }
}

#[test]
fn all_trouble_is_at_the_top_and_free_locks_are_folded() {
    let place = Place::new();
    place.run("lock a-lock -- true").ok();
    let _member = place.supervise(&["--shards", "2", "--max-shards", "1", "--rebalance-delay", "0"], "sleep 1000");
    place.write("crontab", "#: name=bill\n@every 1s exit 3\n");
    let _cron = place.logged(place.command("cron --name nightly crontab"));
    place.wait_for_line("output", "exit code 3");
    wait_for("the group", || place.run("shards e list").stdout.contains("unowned").then_some(()));
    let (_ui, server) = ui(&place, &["--scan-every", "1s"]);
    page_with(&server, "/ui/", "Without an owner");
    let page = page_with(&server, "/ui/", "bill is failing").body;
    let part = |from: &str, to: &str| page.split_once(from).and_then(|(_, rest)| rest.split_once(to)).expect(&page).0;
    let troubles = part("<ul class=\"troubles\">", "</ul>");
    assert!(troubles.contains("shards?name=e") && troubles.contains("jobs?name=nightly"), "{troubles}");
    assert!(part("id=\"row-nightly\"", "</th>").contains("mark bad"), "{page}");
    assert!(part("<details id=\"free\">", "</details>").contains("a-lock"), "{page}");
    assert!(server.get("/ui/?search=lock").body.contains("<details id=\"free\" open>"));
}

#[test]
fn page_of_a_lock_speaks_of_holders() {
    let place = Place::new();
    place.write("token", "secret");
    place.run("lock deploy -- true").ok();
    let (_ui, server) = ui(&place, &["--api-token-file", &place.path().join("token").display().to_string()]);
    for path in ["/ui/election?name=deploy", "/ui/operate?do=pause&name=deploy"] {
        let page = page_with(&server, path, "A holder goes on until it is done").body;
        assert!(["eader", "resigned", "Terms"].iter().all(|word| !text_of(&page).contains(word)), "{page}");
    }
}

/// Without the tags.
fn text_of(page: &str) -> String {
    page.split('<').filter_map(|part| Some(part.split_once('>')?.1)).collect()
}

#[test]
fn ui_shows_the_whole_table_and_without_token_changes_nothing() {
    let place = Place::new();
    let replica = start(&place, "web-3", &["--name", "orders"]);
    replica.wait_for_status("/leader?name=orders", 200);
    let (_ui, server) = ui(&place, &[]);
    let page = page_with(&server, "/ui/", "All 2 elections have a leader").body;
    assert!(page.contains("orders") && page.contains("jobs/eu") && page.contains("web-3"), "{page}");
    assert!(page.contains("a table scan every "), "{page}");
    assert!(!server.get("/ui/election?name=orders").body.contains("operate"));
    let form =
        server.post_form("/ui/operate", "Sec-Fetch-Site: same-origin\r\n", "do=pause&name=orders&term=1&token=secret");
    assert_eq!(form.status, 401);

    replica.signal(rustix::process::Signal::TERM);
    page_with(&server, "/ui/election?name=orders", "<strong>no leader</strong>");
}
