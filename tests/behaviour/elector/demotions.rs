//! When the old leader's work must stop, and when it has stopped, compared with the start of the next leader. All times
//! are on one simulated clock, for each way to use an elector.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dynamo_elector::testing::Fault;
use dynamo_elector::{Demoted, Elector, ElectorBuilder, Leadership, ReleaseOutcome, Service, Timing, WorkResult};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::fixture::candidate;
use crate::support::{millis, simulated, sleep, within};

/// What the old leader's user code noticed, and when.
#[derive(Clone, Default)]
struct Log {
    notified: Arc<Mutex<Option<Instant>>>,
    /// When the last piece of work ended.
    ended: Arc<Mutex<Option<Instant>>>,
}

impl Log {
    fn notified(&self) {
        self.notified.lock().unwrap().get_or_insert_with(Instant::now);
    }

    fn work(&self) -> Work {
        Work(self.clone())
    }
}

/// Work of the term. It ends when this is dropped.
struct Work(Log);

impl Drop for Work {
    fn drop(&mut self) {
        *self.0.ended.lock().unwrap() = Some(Instant::now());
    }
}

/// Work that stops some time after its token has fired.
async fn work(leadership: Leadership, log: Log, wind_down: Duration) -> WorkResult {
    let _work = log.work();
    leadership.cancelled().await;
    log.notified();
    tokio::time::sleep(wind_down).await;
    Ok(())
}

/// A job that ignores the token, so `on_demoted` has to stop it.
fn job(log: &Log) -> JoinHandle<()> {
    let work = log.work();
    tokio::spawn(async move {
        let _work = work;
        std::future::pending().await
    })
}

/// Stops the job and then takes some more time.
async fn stop(job: Option<JoinHandle<()>>, log: Log, wind_down: Duration) {
    log.notified();
    let _work = log.work();
    if let Some(job) = job {
        job.abort();
        assert!(job.await.unwrap_err().is_cancelled());
    }
    tokio::time::sleep(wind_down).await;
}

struct Jobs {
    log: Log,
    wind_down: Duration,
    job: Option<JoinHandle<()>>,
}

impl Service for Jobs {
    async fn on_elected(&mut self, _: Leadership) -> WorkResult {
        self.job = Some(job(&self.log));
        Ok(())
    }

    async fn on_demoted(&mut self, demoted: Demoted) {
        assert!(demoted.reason.is_forced() && !demoted.time_left.is_zero(), "{demoted:?}");
        stop(self.job.take(), self.log.clone(), self.wind_down).await;
    }
}

#[derive(Debug, Clone, Copy)]
enum Style {
    Run,
    Campaign,
    Service,
    Closures,
}

const STYLES: [Style; 4] = [Style::Run, Style::Campaign, Style::Service, Style::Closures];

/// Leads in this style, with work that takes `wind_down` to stop.
fn lead(builder: ElectorBuilder, style: Style, log: &Log, wind_down: Duration) -> Elector {
    let log = log.clone();
    match style {
        Style::Run => {
            let elector = builder.build().unwrap();
            let runner = elector.clone();
            tokio::spawn(async move {
                runner.run(async move |leadership| work(leadership, log.clone(), wind_down).await).await
            });
            elector
        }
        Style::Campaign => {
            let elector = builder.build().unwrap();
            let candidate = elector.clone();
            tokio::spawn(async move {
                let leadership = candidate.campaign().await.unwrap();
                let _work = log.work();
                assert!(leadership.guard(std::future::pending::<()>()).await.is_err());
                log.notified();
            });
            elector
        }
        Style::Service => {
            let elector = builder.build().unwrap();
            elector.start(Jobs { log, wind_down, job: None }).unwrap().into_elector()
        }
        Style::Closures => {
            let running = Arc::new(Mutex::new(None));
            let (started, log_of_stop) = (Arc::clone(&running), log.clone());
            let builder = builder.on_elected(move |_| {
                *started.lock().unwrap() = Some(job(&log));
                async { Ok(()) }
            });
            let builder =
                builder.on_demoted(move |_| stop(running.lock().unwrap().take(), log_of_stop.clone(), wind_down));
            builder.start().unwrap().into_elector()
        }
    }
}

/// A leader is cut off at a random moment. Its work is notified in time, ends in time, and ends before the next leader
/// starts.
async fn cut_off(seed: u64, timing: Timing, style: Style) {
    let log = Log::default();
    let old = candidate().seed(seed).with(|settings| settings.timing(timing)).await;
    let next = old.peer(seed + 1_000).with(|settings| settings.timing(timing)).await;
    let last_sent = Arc::new(Mutex::new(Instant::now()));
    let last_write = Arc::clone(&last_sent);
    old.faults.set(move |call| {
        if call.operation == "UpdateItem" {
            *last_write.lock().unwrap() = Instant::now();
        }
        Fault::Deliver
    });
    // From zero to twice the time that is left.
    let wind_down = (timing.hard_limit() - timing.validity()).mul_f64(2.0 * fastrand::f64());
    let elector = lead(Elector::builder(&old, "e"), style, &log, wind_down);
    elector.wait_for_leadership().await.unwrap();
    let next_elector = Elector::builder(&next, "e").build().unwrap();
    let campaign = tokio::spawn(async move { (next_elector.campaign().await.unwrap(), Instant::now()) });
    tokio::time::sleep(timing.heartbeat().mul_f64(1.0 + 2.0 * fastrand::f64())).await;
    old.faults.set(|_| Fault::LoseRequest);
    let last = *last_sent.lock().unwrap();

    let (_leadership, begins) = campaign.await.unwrap();
    let what = format!("seed {seed}, {style:?}, {wind_down:?}");
    let notified =
        log.notified.lock().unwrap().unwrap_or_else(|| panic!("{what}: not notified before the next leader started"));
    let ended =
        log.ended.lock().unwrap().unwrap_or_else(|| panic!("{what}: still working when the next leader started"));
    assert!(notified - last <= timing.hard_limit(), "{what}: notified after {:?}", notified - last);
    assert!(ended - last <= timing.hard_limit() + millis(5), "{what}: ended after {:?}", ended - last);
    assert!(ended < begins, "{what}: {:?} after the next leader began", ended - begins);
    // No work ends later than that.
    sleep(100).await;
    assert_eq!(*log.ended.lock().unwrap(), Some(ended), "{what}");
}

fn cut_off_at_random_moments(timing: Timing) {
    for seed in 0..52 {
        let style = STYLES[usize::try_from(seed % 4).unwrap()];
        simulated(seed, |seed| cut_off(seed, timing, style));
    }
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn economy_profile_work_stops_before_next_leader_starts() {
    cut_off_at_random_moments(Timing::economy());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn default_profile_work_stops_before_next_leader_starts() {
    cut_off_at_random_moments(Timing::default());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn fast_profile_work_stops_before_next_leader_starts() {
    cut_off_at_random_moments(Timing::fast());
}

#[test]
#[ignore = "a sweep: `just deep` runs it"]
fn aggressive_profile_work_stops_before_next_leader_starts() {
    cut_off_at_random_moments(Timing::aggressive());
}

/// One drain timeout covers both callbacks, and the release follows.
#[tokio::test(start_paused = true)]
async fn voluntary_end_awaits_on_demoted_within_drain_timeout() {
    for (takes, released_after) in [(1_000, 1_000), (60_000, 3_000)] {
        let locks = candidate().await;
        let log = Log::default();
        let builder = Elector::builder(&locks, "e").drain_timeout(millis(3_000)).handoff_notice(Duration::ZERO);
        let elector = lead(builder, Style::Service, &Log::default(), Duration::ZERO);
        elector.shutdown().await;
        let log_of_stop = log.clone();
        let builder = Elector::builder(&locks, "f").drain_timeout(millis(3_000)).handoff_notice(Duration::ZERO);
        let running = builder
            .on_demoted(move |demoted| {
                assert_eq!(demoted.time_left, millis(3_000));
                stop(None, log_of_stop.clone(), millis(takes))
            })
            .start()
            .unwrap();
        running.elector().wait_for_leadership().await.unwrap();
        let start = Instant::now();
        running.shutdown().await.unwrap();
        let ended = log.ended.lock().unwrap().unwrap() - start;
        assert!((millis(released_after)..millis(released_after + 10)).contains(&ended), "{ended:?}");
        let record = locks.get("f").await.unwrap().unwrap();
        assert!(record.is_released(), "the lease is renewed while work drains, and then released");
    }
}

/// Timers stand still during a suspend. Work is still dropped within 250 ms after it.
#[tokio::test(start_paused = true)]
async fn work_past_hard_deadline_is_dropped_after_suspend() {
    let timing = Timing::builder().lease(Duration::from_secs(600)).build().unwrap();
    let log = Log::default();
    let locks = candidate().with(|settings| settings.timing(timing)).await;
    let elector = lead(Elector::builder(&locks, "e"), Style::Run, &log, Duration::from_secs(3_600));
    elector.wait_for_leadership().await.unwrap();
    sleep(1_000).await;
    locks.faults.set(|_| Fault::LoseRequest);
    while log.notified.lock().unwrap().is_none() {
        sleep(100).await;
    }
    // The deadline has passed. The hard deadline is far away, until the machine is suspended beyond it.
    assert!(log.ended.lock().unwrap().is_none());
    locks.suspend(timing.hard_limit());
    sleep(250).await;
    assert!(log.ended.lock().unwrap().is_some(), "the work still runs");
}

/// An operator and another client take the lease while its old leader stops voluntarily. That is still one end, with
/// the first reason.
#[tokio::test(start_paused = true)]
async fn lease_lost_while_draining_repeats_no_callback() {
    let [one, two] = candidate().pair().await;
    let calls = Arc::new(Mutex::new(Vec::new()));
    let (demotions, releases) = (Arc::clone(&calls), Arc::clone(&calls));
    let builder = Elector::builder(&one, "e").handoff_notice(Duration::ZERO).on_demoted(move |term| {
        demotions.lock().unwrap().push(format!("demoted {}", term.reason));
        sleep(4_000)
    });
    let builder = builder.on_released(move |term| {
        releases.lock().unwrap().push(format!("{} {}", term.outcome, term.reason));
        std::future::ready(())
    });
    let elector = builder.start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    let leader = elector.clone();
    let outcome = tokio::spawn(async move { leader.hand_off().await });
    sleep(10).await;
    two.force_release("e").await.unwrap();
    let next = within(1_000, two.acquire("e")).await.unwrap();
    assert_eq!(within(5_000, outcome).await.unwrap(), Some(ReleaseOutcome::AlreadyGone));
    sleep(20_000).await;
    assert!(next.is_valid());
    assert_eq!(*calls.lock().unwrap(), ["demoted handed_off", "already_gone handed_off"]);
}

#[tokio::test(start_paused = true)]
async fn on_demoted_is_polled_without_drain_time() {
    let locks = candidate().await;
    let log = Log::default();
    let log_of_stop = log.clone();
    let builder = Elector::builder(&locks, "e").drain_timeout(Duration::ZERO).on_elected(|leadership| async move {
        let _leadership = leadership;
        std::future::pending().await
    });
    let builder = builder.on_demoted(move |_| stop(None, log_of_stop.clone(), Duration::from_secs(60)));
    let elector = builder.start().unwrap().into_elector();
    elector.wait_for_leadership().await.unwrap();
    assert_eq!(within(4_000, elector.hand_off()).await, Some(ReleaseOutcome::Released));
    assert!(log.notified.lock().unwrap().is_some() && log.ended.lock().unwrap().is_some());
}

/// R9: the hard deadline passes in a suspend, while a voluntary end still leaves work an hour.
#[tokio::test(start_paused = true)]
async fn suspend_during_drain_drops_work_soon_after() {
    let locks = candidate().await;
    let log = Log::default();
    let hour = Duration::from_secs(3_600);
    let builder = Elector::builder(&locks, "e").drain_timeout(hour).handoff_notice(Duration::ZERO);
    let elector = lead(builder, Style::Run, &log, hour);
    elector.wait_for_leadership().await.unwrap();
    let leader = elector.clone();
    let outcome = tokio::spawn(async move { leader.hand_off().await });
    sleep(30_000).await;
    assert!(log.notified.lock().unwrap().is_some() && log.ended.lock().unwrap().is_none(), "work drains");
    locks.suspend(Duration::from_secs(20));
    sleep(260).await;
    assert!(log.ended.lock().unwrap().is_some(), "the work still runs");
    within(1_000, outcome).await.unwrap();
}
