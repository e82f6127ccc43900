//! Records the metrics of real processes on a simulated timeline, because alerts take minutes or hours to fire.
//!
//! A scenario in `stories.rs` brings its replicas into a state, and then says how long that state lasts in simulated
//! time. So the values are real, and the times do not depend on the speed of the host.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant, SystemTime};

use crate::site::Site;

pub(crate) const LEADS: &str = "leader_election_master_status";
pub(crate) const MAP_ERRORS: &str = "leader_election_shard_map_errors_total";
const FENCING_TOKEN: &str = "leader_election_fencing_token";
pub(crate) const NEXT_RUN: &str = "scheduled_job_next_run_timestamp_seconds";

/// The value of each series of one process. A series is written as in `/metrics`: `name{label="value"}`.
pub(crate) type Scrape = BTreeMap<String, f64>;
/// The scrape of each running process. The key is the process's owner name, such as `web-1`.
type Scrapes = BTreeMap<&'static str, Scrape>;

/// A period of simulated time during which the metrics do not change.
#[derive(Clone)]
struct Span {
    seconds: Range<u32>,
    scrapes: Scrapes,
    /// The real time at which the processes were scraped, in seconds since 1970.
    wall_clock: f64,
}

pub(crate) struct Recording {
    pub(crate) site: Site,
    /// The replicas that have been started, and may have ended since.
    owners: Vec<&'static str>,
    spans: Vec<Span>,
    /// What [`repeat_for`](Self::repeat_for) has added to the counters and fencing tokens of running processes.
    added: Scrapes,
    /// Whether the test makes requests fail on purpose. If it does not, scrapes omit the series of failed requests,
    /// because a request may time out by accident on a busy host.
    pub(crate) has_faults: bool,
}

pub(crate) fn metric_of(series: &str) -> &str {
    series.split('{').next().unwrap()
}

pub(crate) fn is_counter(series: &str) -> bool {
    ["_total", "_count", "_sum", "_bucket"].iter().any(|suffix| metric_of(series).ends_with(suffix))
}

/// The sum of the series that `selector` selects. A selector is the name of a metric, optionally followed by a space
/// and a text that the series' labels must contain.
fn sum(scrape: &Scrape, selector: &str) -> f64 {
    let (metric, label) = selector.split_once(' ').unwrap_or((selector, ""));
    let selected = scrape.iter().filter(|(series, _)| metric_of(series) == metric && series.contains(label));
    selected.map(|(_, value)| value).sum()
}

/// The series and the value in a line of `/metrics`.
fn parse_sample(line: &str) -> Option<(String, f64)> {
    let (series, value) = line.rsplit_once(' ')?;
    Some((series.to_owned(), value.parse().ok()?))
}

impl Recording {
    pub(crate) fn new() -> Self {
        Self {
            site: Site::unmonitored(),
            owners: Vec::new(),
            spans: Vec::new(),
            added: Scrapes::new(),
            has_faults: false,
        }
    }

    /// Starts or replaces a replica. Its AWS access key ID is `owner`, so that the DynamoDB mock can deny the requests
    /// of a single replica.
    pub(crate) fn start(&mut self, owner: &'static str, arguments: &str) {
        self.site.start(owner, &format!("env AWS_ACCESS_KEY_ID={owner} dynamo-elector {arguments}"));
        self.added.remove(owner);
        if !self.owners.contains(&owner) {
            self.owners.push(owner);
        }
    }

    /// The length of the recording so far, in simulated seconds.
    pub(crate) fn now(&self) -> u32 {
        self.spans.last().map_or(0, |span| span.seconds.end)
    }

    pub(crate) fn owners(&self) -> &[&'static str] {
        &self.owners
    }

    pub(crate) fn is_running(&mut self, owner: &str) -> bool {
        self.site.process(owner).0.try_wait().unwrap().is_none()
    }

    /// The current metrics of a replica, or `None` if its process does not respond.
    fn scrape(&mut self, owner: &str) -> Option<Scrape> {
        // Another test may have reused the port of a process that has ended.
        if !self.is_running(owner) {
            return None;
        }

        let response = self.site.server(owner).send("GET /metrics", "").ok()?;
        let samples = response.body.lines().filter(|line| !line.starts_with('#'));
        let mut scrape: Scrape = samples.filter_map(parse_sample).collect();
        if !self.has_faults {
            scrape.retain(|series, _| !series.contains("unavailable") && metric_of(series) != MAP_ERRORS);
        }
        Some(scrape)
    }

    fn scrape_all(&mut self) -> Scrapes {
        let mut scrapes = Scrapes::new();
        for owner in self.owners.clone() {
            if let Some(scrape) = self.scrape(owner) {
                scrapes.insert(owner, scrape);
            }
        }
        scrapes
    }

    /// Scrapes one process now, and returns the [`sum`] for `selector`, or 0 if the process does not respond.
    pub(crate) fn value(&mut self, owner: &str, selector: &str) -> f64 {
        self.scrape(owner).map_or(0.0, |scrape| sum(&scrape, selector))
    }

    /// Scrapes all processes now, and sums the series that match `selector`.
    pub(crate) fn total(&mut self, selector: &str) -> f64 {
        self.scrape_all().values().map(|scrape| sum(scrape, selector)).sum()
    }

    /// Waits in real time until `condition` holds. The wait adds nothing to the recording.
    #[track_caller]
    pub(crate) fn wait_until(&mut self, what: &str, mut condition: impl FnMut(&mut Self) -> bool) {
        let start = Instant::now();
        while !condition(self) {
            assert!(start.elapsed() < Duration::from_secs(120), "{what}: not in time");
            std::thread::sleep(Duration::from_millis(300));
        }
    }

    /// Waits until a counter has risen in any process.
    #[track_caller]
    pub(crate) fn wait_for_increase(&mut self, selector: &str) {
        let before = self.total(selector);
        self.wait_until(selector, |live| live.total(selector) > before);
    }

    /// Scrapes the processes once, and records that those values last for `seconds` of simulated time.
    pub(crate) fn record_for(&mut self, seconds: u32) {
        let wall_clock = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        let mut scrapes = self.scrape_all();
        add(&mut scrapes, &self.added, 1.0);
        self.spans.push(Span { seconds: self.now()..self.now() + seconds, scrapes, wall_clock });
    }

    /// Like [`total`](Self::total), but sums the last recorded values instead of scraping the processes.
    pub(crate) fn recorded_total(&self, selector: &str) -> f64 {
        self.spans.last().unwrap().scrapes.values().map(|scrape| sum(scrape, selector)).sum()
    }

    /// Undoes the latest [`record_for`](Self::record_for).
    pub(crate) fn forget_last_span(&mut self) {
        self.spans.pop();
    }

    /// Runs `cycle` once, and repeats the metrics that it has recorded to fill `seconds` of simulated time. Counters
    /// and fencing tokens rise in each repetition as they did during `cycle`. No process may start or end during
    /// `cycle`.
    pub(crate) fn repeat_for(&mut self, seconds: u32, cycle: impl FnOnce(&mut Self)) {
        let end = self.now() + seconds;
        let first_span = self.spans.len();
        let before = self.scrape_all();
        cycle(self);

        let mut rise = self.scrape_all();
        add(&mut rise, &before, -1.0);
        for scrape in rise.values_mut() {
            scrape.retain(|series, _| is_counter(series) || metric_of(series) == FENCING_TOKEN);
        }

        let mut spans = self.spans[first_span..].to_vec();
        while self.now() < end {
            for span in &mut spans {
                add(&mut span.scrapes, &rise, 1.0);
                self.append(span.clone());
            }
            for (owner, scrape) in &rise {
                let added = self.added.entry(owner).or_default();
                for (series, value) in scrape {
                    *added.entry(series.clone()).or_default() += value;
                }
            }
        }
    }

    /// Appends a copy of what `owners` reported during the period `earlier`, as if they had restarted with higher
    /// fencing tokens. Replicas that are really running report their current values throughout the copy.
    pub(crate) fn replay(&mut self, earlier: &Range<u32>, owners: &[&'static str]) {
        let token_rise = f64::from(self.now());
        let running = self.scrape_all();
        let spans: Vec<Span> =
            self.spans.iter().filter(|span| earlier.contains(&span.seconds.start)).cloned().collect();

        for mut span in spans {
            span.scrapes.retain(|owner, _| owners.contains(owner));
            for (series, value) in span.scrapes.values_mut().flatten() {
                if metric_of(series) == FENCING_TOKEN && *value > 0.0 {
                    *value += token_rise;
                }
            }
            span.scrapes.extend(running.clone());
            self.append(span);
        }
    }

    /// Moves a span to the end of the recording. The span keeps its length.
    fn append(&mut self, mut span: Span) {
        let length = span.seconds.end - span.seconds.start;
        span.seconds = self.now()..self.now() + length;
        self.spans.push(span);
    }

    fn span_at(&self, time: u32) -> &Span {
        &self.spans[self.spans.partition_point(|span| span.seconds.end <= time)]
    }

    pub(crate) fn has_process(&self, owner: &str, time: u32) -> bool {
        self.span_at(time).scrapes.contains_key(owner)
    }

    /// What a replica reports at this time, or `None` while the replica has no process.
    pub(crate) fn sample(&self, owner: &str, time: u32) -> Option<Scrape> {
        self.samples(owner, std::iter::once(time)).remove(0)
    }

    /// The [`sample`](Self::sample) for each of these times, which must ascend.
    pub(crate) fn samples(&self, owner: &str, times: impl Iterator<Item = u32>) -> Vec<Option<Scrape>> {
        let mut due_times = Scrape::new();
        let mut samples = Vec::new();
        for time in times {
            let span = self.span_at(time);
            let mut sample = span.scrapes.get(owner).cloned();
            if let Some(scrape) = &mut sample {
                stretch_due_times(scrape, f64::from(time) - span.wall_clock, &mut due_times);
            }
            samples.push(sample);
        }
        samples
    }
}

/// Converts the jobs' next run times from real time to simulated time by adding `shift`. On a leader, the next run
/// stays as far in the future as it really was. Any other process repeats its last reported times, which `latest`
/// keeps.
fn stretch_due_times(scrape: &mut Scrape, shift: f64, latest: &mut Scrape) {
    let leads = sum(scrape, LEADS) > 0.0;
    let due_times = scrape.iter_mut().filter(|(series, value)| metric_of(series) == NEXT_RUN && **value > 0.0);
    for (series, value) in due_times {
        if leads || !latest.contains_key(series) {
            latest.insert(series.clone(), (*value + shift).round());
        }
        *value = latest[series];
    }
}

/// Adds `factor` times the value in `other` to each series that is in both `scrapes` and `other`.
fn add(scrapes: &mut Scrapes, other: &Scrapes, factor: f64) {
    for (owner, scrape) in scrapes {
        let Some(other) = other.get(owner) else { continue };
        for (series, value) in scrape {
            *value += factor * other.get(series).unwrap_or(&0.0);
        }
    }
}
