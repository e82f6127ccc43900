//! The peer's side of `PROTOCOL.md`, for the peers that this program plays itself.

/// The commands of a peer process. Each returns one line.
pub(crate) trait Verbs {
    fn execute(&mut self, verb: &str, arguments: &[&str]) -> Result<String, String>;
}

/// Reads commands and executes them until the input ends. Then the process ends at once.
pub(crate) fn serve(name: &str, version: &str, verbs: &mut dyn Verbs) {
    println!("ready {name} {version}");
    for line in std::io::stdin().lines() {
        let Ok(line) = line else { break };
        let words: Vec<&str> = line.split(' ').collect();
        let result = verbs.execute(words[0], &words[1..]);
        println!("{}", result.unwrap_or_else(|error| format!("error {}", error.replace('\n', " "))));
    }
    std::process::exit(0);
}

/// `DATA` of the protocol.
pub(crate) fn data(text: &str) -> Option<Vec<u8>> {
    (text != "-").then(|| aws_smithy_types::base64::decode(text).expect("data is base64"))
}

/// `ATTRIBUTES` of the protocol.
pub(crate) fn attributes(text: &str) -> Vec<(String, String)> {
    let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

pub(crate) fn base64(data: Option<&[u8]>) -> String {
    data.map_or("-".into(), aws_smithy_types::base64::encode)
}
