//! I13: real campaigns of one caller for several locks, with their steps and responses in random orders.

use fastrand::Rng;

use super::*;
use crate::client::{Failed, LOCK, Memory, policy};
use crate::timing::Timing;

/// One of the locks, as its task in the driver has it.
struct Task {
    memory: Memory,
    campaign: Campaign<Failed>,
    /// With the version of its latest write.
    claim: Option<(Holder, Version)>,
    /// For the next step of the claim.
    error: Option<Failed>,
    is_troubled: bool,
    is_over: bool,
}

struct Caller {
    rng: Rng,
    now: u64,
    versions: u32,
    choice: Choice,
    handed_out: u32,
}

impl Caller {
    fn version(&mut self) -> String {
        self.versions += 1;
        self.versions.to_string()
    }

    fn follow(&mut self, task: &mut Task) {
        let now = at(self.now);
        match self.choice.step(&mut task.campaign, &mut task.memory.client(now, &1.0), Conditions::CLEAR) {
            CampaignStep::Read { consistency, .. } => {
                let seen = if self.rng.bool() { released(&self.version()) } else { record(&self.version()) };
                task.memory.read_succeeded(&mut task.campaign, seen, (SentAt(now), consistency), now, 1.0);
            }
            CampaignStep::ReadFence => task.campaign.fence_read_succeeded(None),
            CampaignStep::Claim { mut holder, .. } => {
                let claim = version(&self.version());
                holder.begin(SentAt(now), claim.clone());
                task.claim = Some((*holder, claim));
                task.is_troubled = false;
            }
            CampaignStep::Wait(_) => {}
            _ => task.is_over = true,
        }
    }

    fn claim(&mut self, task: &mut Task) {
        let (now, Some((holder, sent))) = (at(self.now), &mut task.claim) else { return };
        let (error, client) = (task.error.take(), &mut task.memory.client(now, &1.0));
        let step = self.choice.step_claim(&mut task.campaign, holder, error, ObserveOutcome::Changed, client);
        task.is_troubled |= error.is_some();
        match step {
            ClaimStep::Drive if holder.phase() == Phase::Claiming => match self.rng.u8(..5) {
                0 => holder.on_response(sent, &Response::Applied, now, 1.0),
                1 => {
                    holder.on_rejection(sent, now, 1.0);
                    task.error = Some(Failed { class: ClaimFailure::Throttled, is_rejection: true });
                }
                // It is late, and may still be answered.
                2 => task.error = Some(Failed::NO_ANSWER),
                _ => {
                    let rival = record(&self.version());
                    task.memory.observe(rival.clone(), SentAt(now), now, Consistency::Strong);
                    holder.on_response(sent, &Response::Refused(rival), now, 1.0);
                }
            },
            ClaimStep::Drive | ClaimStep::Finish => holder.abandon(),
            ClaimStep::Seal { .. } => task.campaign.sealed(Ok(()), &mut task.memory.client(now, &1.0)),
            ClaimStep::Refused | ClaimStep::TryAgain => task.claim = None,
            ClaimStep::HandOut | ClaimStep::Over => {
                self.handed_out += u32::from(step == ClaimStep::HandOut);
                (task.claim, task.is_over) = (None, true);
            }
            _ => {}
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
            Task { memory, campaign, claim: None, error: None, is_troubled: false, is_over: false }
        };
        let mut tasks: Vec<Task> = (0..choices).map(task).collect();
        let mut caller = Caller { rng, now: 0, versions: 0, choice: Choice::default(), handed_out: 0 };
        while !tasks.is_empty() {
            let index = caller.rng.usize(..tasks.len());
            let task = &mut tasks[index];
            caller.now += 5;
            if task.claim.is_some() {
                caller.claim(task)
            } else {
                caller.follow(task)
            }
            if task.is_over {
                caller.choice.leave(&mut task.campaign);
                tasks.swap_remove(index);
            }
            let sound_claims = tasks.iter().filter(|task| task.claim.is_some() && !task.is_troubled).count();
            assert!(sound_claims <= 1, "seed {seed}: two claims");
            assert!(caller.now < 600_000, "seed {seed}: a campaign is never woken");
        }
        assert!(caller.handed_out == 1 || is_try && caller.handed_out == 0, "seed {seed}: {}", caller.handed_out);
    }
}
