//! Reads and parses the commands of `PROTOCOL.md`, for the lock clients that are built into this test binary.

use std::time::Duration;

/// The command `contend` prints a `tick` line at this interval while the client believes that it holds the lock.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_millis(5);

/// A lock client that executes the commands of the protocol.
pub(crate) trait Commands {
    /// Returns the response, or the text of an error.
    fn execute(&mut self, command: &str, arguments: &[&str]) -> Result<String, String>;
}

/// Executes commands until the standard input ends. Then exits the process without releasing anything.
pub(crate) fn serve(name: &str, version: &str, client: &mut dyn Commands) {
    println!("ready {name} {version}");

    for line in std::io::stdin().lines() {
        let Ok(line) = line else { break };
        let words: Vec<&str> = line.split(' ').collect();
        match client.execute(words[0], &words[1..]) {
            Ok(response) => println!("{response}"),
            Err(error) => print_error(&error),
        }
    }
    std::process::exit(0);
}

pub(crate) fn print_error(error: &str) {
    println!("error {}", error.replace('\n', " "));
}

/// `contend` never returns to [`serve`], so another thread must notice the end of the standard input.
pub(crate) fn exit_at_end_of_input() {
    std::thread::spawn(|| {
        for _ in std::io::stdin().lines() {}
        std::process::exit(0);
    });
}

pub(crate) fn parse_millis(field: &str) -> Duration {
    Duration::from_millis(field.parse().unwrap())
}

/// Parses the protocol's field `ATTRIBUTES` into names and values.
pub(crate) fn parse_attributes(field: &str) -> Vec<(&str, &str)> {
    field.split(',').filter_map(|pair| pair.split_once('=')).collect()
}

/// Parses the protocol's field `DATA`, and returns its base64 text.
pub(crate) fn parse_data(field: &str) -> Option<&str> {
    if field == "-" { None } else { Some(field) }
}
