//! Errors and their messages, and the input that is refused.

mod bad_input;
mod causes;
mod messages;
mod name_collisions;
mod name_limits;
mod session_token;
mod validation;
