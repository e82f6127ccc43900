//! I13: one caller campaigns for several locks, and gets at most one. The steps of its real campaigns, and the
//! responses to them, come in random orders.

use fastrand::Rng;

use super::*;
use crate::client::{Failed, LOCK, Memory, policy};
use crate::timing::Timing;

/// The state that the driver's task keeps for one of the locks.
struct Task {
    memory: Memory,
    campaign: Campaign<Failed>,
    /// The claim in progress, and the version of its write.
    claim: Option<(Holder, Version)>,
    /// The error of the claim's write, which the next step of the claim reports.
    error: Option<Failed>,
    /// Whether a step has reported that the write of the current claim failed or is late.
    has_claim_failed: bool,
    is_over: bool,
}

/// The state that all tasks of the caller share.
struct Caller {
    rng: Rng,
    now: u64,
    /// How many versions have been made, so that each new version is unique.
    versions: u32,
    choice: Choice,
    /// How many locks the caller has got.
    handed_out: u32,
}

impl Caller {
    fn new_version(&mut self) -> String {
        self.versions += 1;
        self.versions.to_string()
    }

    /// Executes one step of a campaign that has no claim in progress. A read finds the lock free or held, at random.
    fn step_campaign(&mut self, task: &mut Task) {
        let now = at(self.now);
        let step = self.choice.step(&mut task.campaign, &mut task.memory.client(now, &1.0), Conditions::CLEAR);

        match step {
            CampaignStep::Read { consistency, .. } => {
                let name = self.new_version();
                let is_free = self.rng.bool();
                let seen = if is_free { released(&name) } else { record(&name) };
                task.memory.read_succeeded(&mut task.campaign, seen, (SentAt(now), consistency), now, 1.0);
            }
            CampaignStep::ReadFence => task.campaign.fence_read_succeeded(None),
            CampaignStep::Claim { mut holder, .. } => {
                let name = self.new_version();
                holder.begin(SentAt(now), version(&name));
                task.claim = Some((*holder, version(&name)));
                task.has_claim_failed = false;
            }
            CampaignStep::Wait(_) => {}
            _ => task.is_over = true,
        }
    }

    /// Executes one step of the task's claim.
    fn step_claim(&mut self, task: &mut Task) {
        let now = at(self.now);
        let Some((holder, _)) = &mut task.claim else { return };

        let error = task.error.take();
        if error.is_some() {
            task.has_claim_failed = true;
        }
        let mut client = task.memory.client(now, &1.0);
        let step = self.choice.step_claim(&mut task.campaign, holder, error, ObserveOutcome::Changed, &mut client);

        match step {
            ClaimStep::Drive if holder.phase() == Phase::Claiming => self.respond_to_claim(task),
            // Releases are not simulated, so a claim that is taken back ends at once.
            ClaimStep::Drive | ClaimStep::Finish => holder.abandon(),
            ClaimStep::Seal { .. } => task.campaign.sealed(Ok(()), &mut task.memory.client(now, &1.0)),
            ClaimStep::Refused | ClaimStep::TryAgain => task.claim = None,
            ClaimStep::HandOut | ClaimStep::Over => {
                if step == ClaimStep::HandOut {
                    self.handed_out += 1;
                }
                task.claim = None;
                task.is_over = true;
            }
            _ => {}
        }
    }

    /// Gives the write of the task's claim a random result: it is applied, throttled, late or refused.
    fn respond_to_claim(&mut self, task: &mut Task) {
        let now = at(self.now);
        let Some((holder, claim_version)) = &mut task.claim else { return };

        match self.rng.u8(..5) {
            0 => holder.on_response(claim_version, &Response::Applied, now, 1.0),
            1 => {
                holder.on_rejection(claim_version, now, 1.0);
                task.error = Some(Failed { class: ClaimFailure::Throttled, is_rejection: true });
            }
            // The write is late. It stays in flight, so a later step may still deliver its response.
            2 => task.error = Some(Failed::NO_RESPONSE),
            _ => {
                let name = self.new_version();
                let other_holder = record(&name);
                task.memory.observe(other_holder.clone(), SentAt(now), now, Consistency::Strong);
                holder.on_response(claim_version, &Response::Refused(other_holder), now, 1.0);
            }
        }
    }
}

#[test]
fn caller_has_one_sound_claim_at_a_time_and_gets_one_lock() {
    for seed in 0..2_000 {
        let mut rng = Rng::with_seed(seed);
        let (choices, is_try) = (rng.u8(2..9), rng.bool());
        let policy = CampaignPolicy {
            wait: if is_try { WaitPolicy::Try } else { WaitPolicy::Unlimited },
            fencing: if rng.bool() { FencingTokenSource::FenceRecord } else { FencingTokenSource::LockRecord },
            ..policy(Timing::default(), timing(), Goal::Lock(LockGoal { choices, ..LOCK }))
        };
        let task = |_| {
            let mut memory = Memory::default();
            let campaign = Campaign::new(policy.clone(), &mut memory.client(at(0), &1.0));
            Task { memory, campaign, claim: None, error: None, has_claim_failed: false, is_over: false }
        };
        let mut tasks: Vec<Task> = (0..choices).map(task).collect();
        let mut caller = Caller { rng, now: 0, versions: 0, choice: Choice::default(), handed_out: 0 };
        while !tasks.is_empty() {
            let index = caller.rng.usize(..tasks.len());
            let task = &mut tasks[index];
            caller.now += 5;
            if task.claim.is_some() {
                caller.step_claim(task)
            } else {
                caller.step_campaign(task)
            }
            if task.is_over {
                caller.choice.leave(&mut task.campaign);
                tasks.swap_remove(index);
            }
            let sound_claims = tasks.iter().filter(|task| task.claim.is_some() && !task.has_claim_failed).count();
            assert!(sound_claims <= 1, "seed {seed}: two claims");
            assert!(caller.now < 600_000, "seed {seed}: a campaign is never woken");
        }
        assert!(caller.handed_out == 1 || is_try && caller.handed_out == 0, "seed {seed}: {}", caller.handed_out);
    }
}
