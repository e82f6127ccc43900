//! Elections: who leads, how a term ends, and the work that runs during a term.

mod after_stop;
mod axum_routes;
mod background_services;
mod candidacy;
mod demotions;
mod draining;
mod dropped_leadership;
mod elections;
mod end_reasons;
pub(crate) mod guide_recipes;
mod handoff;
mod history;
mod history_after_outage;
mod leader_only_handlers;
mod partial_handles;
mod run_until;
mod scripted_elections;
mod slow_requests;
mod status_receiver;
mod work_deadlines;
mod work_failures;
mod work_outcomes;
