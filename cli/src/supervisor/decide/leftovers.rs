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
    /// A process is not idle below a working process, because that would fail, or take its next step too early.
    fn is_idle(&self, all: &[Self]) -> bool {
        let parent_of = |child: &&Self| all.iter().find(|other| other.pid == child.parent);
        // The limit ends a cycle, which reused process ids can form.
        let mut lineage = std::iter::successors(Some(self), parent_of).take(all.len());
        lineage.all(|process| process.is_detached || process.only_waits())
    }

    /// Whether this is a program that stays in the command's session, and does nothing of its own accord.
    fn only_waits(&self) -> bool {
        let has_argument = |end: &str| self.arguments.iter().any(|argument| argument.ends_with(end));

        match self.name.as_str() {
            "sleep" => true,
            // It relays a persistent connection through a jump host.
            "ssh" => self.arguments.iter().any(|argument| argument == "-W"),
            // These tools leave a server for their next call.
            "git" => has_argument("credential-cache--daemon"),
            "dotnet" => has_argument("VBCSCompiler.dll") || has_argument("/nodemode:1"),
            "VBCSCompiler" => true,
            _ => false,
        }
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
    fn only_daemons_and_waiting_programs_without_a_working_ancestor_are_idle() {
        let leftovers = [
            Leftover { is_detached: true, ..process(2, GUARD, "ssh-agent") },
            process(3, GUARD, "sleep 600"),
            process(4, GUARD, "ssh -W [db]:22 jump"),
            process(5, GUARD, "bash deploy.sh"),
            Leftover { is_detached: true, ..process(9, 5, "sh step.sh") },
            Leftover { is_detached: true, ..process(10, 9, "gzip dump") },
            process(11, GUARD, "git push"),
            process(12, GUARD, "dotnet build"),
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
