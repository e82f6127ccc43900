//! Tells the leftovers of a command that still do its work from those that only idle, such as an agent.

/// The largest number of processes that a log message lists.
const MAX_LISTED: usize = 10;

/// A process that has outlived the command's first process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Leftover {
    pub(crate) pid: i32,
    pub(crate) parent: i32,
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
    /// Whether the process has left the command's session, as a daemon does.
    pub(crate) is_detached: bool,
}

impl Leftover {
    /// Whether the command loses no work if this process is terminated. `all` are the leftovers of the command.
    ///
    /// A `sleep` is idle only if its parent is gone, because the parent would otherwise take its next step too early.
    /// The same holds for `ssh -W`, which only relays a persistent connection through a jump host.
    fn is_idle(&self, all: &[Self]) -> bool {
        let is_relay = self.name == "ssh" && self.arguments.iter().any(|argument| argument == "-W");
        let is_orphan = || all.iter().all(|other| other.pid != self.parent);
        self.is_detached || (self.name == "sleep" || is_relay) && is_orphan()
    }

    /// Splits the leftovers of a command into the idle processes and the working processes.
    pub(crate) fn split_idle(all: &[Self]) -> (Vec<Self>, Vec<Self>) {
        all.iter().cloned().partition(|leftover| leftover.is_idle(all))
    }

    /// Lists processes for the log, as in "gzip (4711), tee (4712)".
    pub(crate) fn describe(leftovers: &[Self]) -> String {
        let named = leftovers.iter().filter(|leftover| !leftover.name.is_empty());
        let mut names: Vec<String> = named.map(|leftover| format!("{} ({})", leftover.name, leftover.pid)).collect();

        if names.len() > MAX_LISTED {
            let others = names.split_off(MAX_LISTED);
            names.push(format!("and {} more", others.len()));
        }
        if names.is_empty() { "their names are unknown".to_owned() } else { names.join(", ") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUARD: i32 = 1;

    fn process(pid: i32, parent: i32, line: &str) -> Leftover {
        let arguments: Vec<String> = line.split(' ').map(str::to_owned).collect();
        Leftover { pid, parent, name: arguments[0].clone(), arguments, is_detached: false }
    }

    #[test]
    fn only_daemons_and_orphans_that_sleep_or_relay_are_idle() {
        let leftovers = [
            Leftover { is_detached: true, ..process(2, GUARD, "ssh-agent") },
            process(3, GUARD, "sleep 600"),
            process(4, GUARD, "ssh -W [db]:22 jump"),
            process(5, GUARD, "bash deploy.sh"),
            process(6, 5, "sleep 600"),
            process(7, GUARD, "ssh db restore"),
            process(8, 7, "ssh -W [db]:22 jump"),
            Leftover::default(),
        ];

        let (idle, working) = Leftover::split_idle(&leftovers);

        assert_eq!(Leftover::describe(&idle), "ssh-agent (2), sleep (3), ssh (4)");
        assert_eq!(working, leftovers[3..]);
    }
}
