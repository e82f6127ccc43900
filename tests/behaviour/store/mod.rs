//! DynamoDB as the client meets it: tables, credentials, refusals and costs.

mod client_start;
mod cost_model;
mod credentials;
mod failing_writes;
mod request_counts;
mod request_panics;
mod retried_writes;
mod table_checks;
pub(crate) mod tables;
mod throttling;
mod user_text;
