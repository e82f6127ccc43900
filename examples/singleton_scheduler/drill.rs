//! The drill: kills, stops and freezes leaders, and checks what the replicas report.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::types::AttributeValue;
use dynamo_elector::Timing;
use dynamo_elector::schedule::{JobStatus, ScheduleAdmin};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::options::Options;
use super::scheduler::ELECTION;

/// How long each leader runs the schedule before the next fault. Not a whole number of seconds, so that faults hit
/// between two ticks.
const CALM: Duration = Duration::from_millis(4_300);

struct Line {
    replica: usize,
    text: String,
}

struct Drill<'a> {
    options: &'a Options,
    timing: Timing,
    start: Instant,
    children: BTreeMap<usize, Child>,
    sender: mpsc::UnboundedSender<Line>,
    lines: mpsc::UnboundedReceiver<Line>,
    leader: Option<usize>,
    tokens: Vec<u64>,
    ticks: Vec<(u64, u64)>,
    /// The replica that was frozen for longer than its lease. Only its reports of a pause count.
    frozen: Option<usize>,
    thawed: Option<String>,
    late: Option<String>,
    failovers: Vec<(&'static str, Duration)>,
    /// What the schedule reports in the end.
    job: Option<JobStatus>,
}

pub(super) async fn run(options: &Options) -> anyhow::Result<()> {
    let (sender, lines) = mpsc::unbounded_channel();
    let mut drill = Drill {
        options,
        timing: options.timing()?,
        start: Instant::now(),
        children: BTreeMap::new(),
        sender,
        lines,
        leader: None,
        tokens: Vec::new(),
        ticks: Vec::new(),
        frozen: None,
        thawed: None,
        late: None,
        failovers: Vec::new(),
        job: None,
    };
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        result = drill.act() => result?,
        _ = terminated.recv() => bail!("terminated"),
        // Children are killed when their handles are dropped. If this process is killed, they end by themselves.
        _ = tokio::signal::ctrl_c() => bail!("interrupted"),
    }
    drill.verdict()
}

impl Drill<'_> {
    async fn act(&mut self) -> anyhow::Result<()> {
        for replica in 1..=self.options.replicas {
            self.spawn(replica)?;
        }
        self.next_leader(Duration::from_secs(30)).await?;
        self.handle_lines(CALM).await?;
        let first = self.present_leader().await?;

        self.print("31", &format!("SIGKILL to replica {first}"));
        let dead = self.signal(first, Signal::KILL)?;
        self.next_leader(self.takeover_timeout()).await?;
        self.failovers.push(("killed", dead.elapsed()));
        self.children.remove(&first);
        self.spawn(first)?;
        self.handle_lines(CALM).await?;
        let second = self.present_leader().await?;

        self.print("33", &format!("SIGTERM to replica {second}"));
        let signalled_at = self.signal(second, Signal::TERM)?;
        self.next_leader(self.takeover_timeout()).await?;
        self.failovers.push(("stopped by SIGTERM", signalled_at.elapsed()));
        self.children.remove(&second);
        self.spawn(second)?;
        self.handle_lines(CALM).await?;
        let third = self.present_leader().await?;

        self.print("35", &format!("SIGSTOP to replica {third}, for longer than the lease"));
        let frozen = self.freeze(third).await?;
        let takeover = self.next_leader(self.takeover_timeout()).await;
        if takeover.is_ok() {
            self.failovers.push(("frozen", frozen.elapsed()));
            self.handle_lines(Duration::from_secs(2)).await?;
        }
        self.print("35", &format!("SIGCONT to replica {third}"));
        self.frozen = Some(third);
        self.signal(third, Signal::CONT)?;
        takeover.context("no replica took over from the frozen leader")?;
        self.handle_lines(CALM).await?;
        for replica in self.children.keys().copied().collect::<Vec<_>>() {
            self.signal(replica, Signal::TERM)?;
        }
        self.handle_lines(Duration::from_secs(2)).await?;
        let locks = self.options.connect().await?.1.build().await?;
        self.job = ScheduleAdmin::new(&locks, ELECTION)?.jobs().await?.pop();
        Ok(())
    }

    /// Freezes a replica, but not during a write to the database file: the file's lock would block all others, and the
    /// election would not be what is tested.
    async fn freeze(&mut self, replica: usize) -> anyhow::Result<Instant> {
        // Connects before anything is frozen, because a locked file cannot be opened.
        let (client, _) = self.options.connect().await?;
        for _ in 0..20 {
            let frozen = self.signal(replica, Signal::STOP)?;
            if self.others_can_write(&client).await {
                return Ok(frozen);
            }
            self.signal(replica, Signal::CONT)?;
            sleep(Duration::from_millis(130)).await;
        }
        bail!("replica {replica} was always in the middle of a write")
    }

    async fn others_can_write(&self, client: &Client) -> bool {
        let key = AttributeValue::S("probe".into());
        let probe = client.put_item().table_name(&self.options.table).item("key", key).send();
        timeout(Duration::from_millis(500), probe).await.is_ok_and(|answer| answer.is_ok())
    }

    /// The longest that a takeover may take: lease, polls, and retries.
    fn takeover_timeout(&self) -> Duration {
        self.timing.lease() + self.timing.poll() * 2 + self.timing.operation_timeout() * 4 + Duration::from_secs(2)
    }

    fn spawn(&mut self, replica: usize) -> anyhow::Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["--replica", &format!("replica-{replica}"), "--table", &self.options.table]);
        for (flag, value) in [
            ("--lease", self.options.lease.map(|lease| lease.to_string())),
            ("--endpoint", self.options.endpoint.clone()),
            ("--region", self.options.region.clone()),
            ("--path", self.options.path.as_ref().map(|path| path.display().to_string())),
        ] {
            command.args(value.map(|value| [flag.to_owned(), value]).into_iter().flatten());
        }
        if self.options.aws {
            command.arg("--aws");
        }
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        let output = child.stdout.take().context("a replica without output")?;
        let sender = self.sender.clone();
        tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Ok(Some(text)) = lines.next_line().await {
                if sender.send(Line { replica, text }).is_err() {
                    return;
                }
            }
        });
        self.children.insert(replica, child);
        Ok(())
    }

    fn signal(&mut self, replica: usize, signal: Signal) -> anyhow::Result<Instant> {
        let id = self.children.get(&replica).and_then(Child::id).context("the replica has ended")?;
        let pid = Pid::from_raw(i32::try_from(id)?).context("no process")?;
        self.leader = self.leader.filter(|leader| *leader != replica);
        kill_process(pid, signal)?;
        Ok(Instant::now())
    }

    async fn next_leader(&mut self, within: Duration) -> anyhow::Result<usize> {
        self.leader = None;
        let end = Instant::now() + within;
        while self.leader.is_none() {
            let left = end.saturating_duration_since(Instant::now());
            let line = timeout(left, self.lines.recv()).await.context("no new leader in time")?;
            self.handle_line(&line.context("all replicas are gone")?)?;
        }
        self.leader.context("no leader")
    }

    /// The current leader. A busy machine may have ended a term since the last report.
    async fn present_leader(&mut self) -> anyhow::Result<usize> {
        match self.leader {
            Some(leader) => Ok(leader),
            None => self.next_leader(self.takeover_timeout()).await,
        }
    }

    async fn handle_lines(&mut self, time: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + time;
        while let Ok(Some(line)) = timeout(end.saturating_duration_since(Instant::now()), self.lines.recv()).await {
            self.handle_line(&line)?;
        }
        Ok(())
    }

    fn handle_line(&mut self, line: &Line) -> anyhow::Result<()> {
        let words: Vec<&str> = line.text.split(' ').collect();
        match words[..] {
            ["elected", token] => {
                self.tokens.push(token.parse()?);
                self.leader = Some(line.replica);
                self.print("32", &format!("replica {} leads, fencing token {token}", line.replica));
            }
            ["ran", "tick", tick, "with", "token", token] => {
                self.ticks.push((tick.parse()?, token.parse()?));
                self.print("2", &format!("replica {} ran tick {tick} with token {token}", line.replica));
            }
            ["thawed", verdict] if self.frozen == Some(line.replica) => {
                self.thawed = Some(verdict.to_owned());
                self.print("36", &format!("replica {}, thawed: its first check reports {verdict}", line.replica));
            }
            ["late", verdict] if self.frozen == Some(line.replica) => {
                self.late = Some(verdict.to_owned());
                self.print(
                    "36",
                    &format!("replica {}: the write past its check was {verdict} by the fence", line.replica),
                );
            }
            ["demoted", ..] => {
                self.leader = self.leader.filter(|leader| *leader != line.replica);
                self.print("2", &format!("replica {}: {}", line.replica, line.text));
            }
            _ => self.print("2", &format!("replica {}: {}", line.replica, line.text)),
        }
        Ok(())
    }

    fn print(&self, colour: &str, text: &str) {
        let at = self.start.elapsed().as_secs_f64();
        if std::io::stdout().is_terminal() {
            println!("{at:6.2} s  \x1b[{colour}m{text}\x1b[0m");
        } else {
            println!("{at:6.2} s  {text}");
        }
    }

    fn verdict(&self) -> anyhow::Result<()> {
        let rising = self.tokens.windows(2).all(|pair| pair[0] < pair[1]);
        let mut seen = std::collections::BTreeSet::new();
        let twice = self.ticks.iter().filter(|(tick, _)| !seen.insert(*tick)).count();
        // Ordered by tick, not by arrival: a lower token after a higher one belongs to a deposed leader.
        let mut ordered = self.ticks.clone();
        ordered.sort_unstable();
        let deposed = ordered.windows(2).filter(|pair| pair[0].1 > pair[1].1).count();
        let lease = self.timing.lease().as_secs_f64();
        let heartbeat = self.timing.heartbeat().as_secs_f64();
        // Followers read just after each heartbeat, and at least every 5 s.
        let last_read = self.timing.poll().as_secs_f64().max(heartbeat.min(5.0));
        println!("\nterms and tokens      {:?}, strictly rising: {rising}", self.tokens);
        for (how, time) in &self.failovers {
            println!("failover, {how:<17} {:.2} s", time.as_secs_f64());
        }
        println!(
            "  by the formula, after a crash: {:.2} s on average, {:.2} s at worst",
            lease - heartbeat / 2.0,
            lease + last_read
        );
        // Each tick between the first and the last one has run, or the schedule has reported it.
        let due = ordered.last().zip(ordered.first()).map_or(0, |(last, first)| last.0 - first.0 + 1);
        let reported = self.job.as_ref().map_or(0, |job| job.runs + job.open.len() as u64 + job.missed);
        let missed = self.job.as_ref().map_or(0, |job| job.missed);
        let unreported = due.saturating_sub(reported);
        println!("ticks                 {} of {due}; {missed} missed and reported", self.ticks.len());
        println!("ticks not reported    {unreported}");
        println!("ticks run twice       {twice}");
        println!("by a deposed leader   {deposed}");
        println!(
            "thawed leader         first check: {}, write past its check: {}",
            or_nothing(self.thawed.as_ref()),
            or_nothing(self.late.as_ref())
        );
        let holds = rising
            && self.tokens.len() >= 4
            && self.failovers.len() == 3
            && twice == 0
            && deposed == 0
            && unreported == 0
            && self.ticks.len() >= 8
            && self.thawed.as_deref() == Some("deposed")
            && self.late.as_deref() == Some("refused");
        if !holds {
            bail!("a check above failed");
        }
        println!("all checks passed");
        Ok(())
    }
}

fn or_nothing(word: Option<&String>) -> &str {
    word.map_or("nothing", String::as_str)
}
