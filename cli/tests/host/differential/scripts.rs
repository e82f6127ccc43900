//! Scripts that the tests run with and without `dynamo-elector lock`. The tests compare the output of the two runs, and
//! the files whose names end with `.out`.

use dynamo_elector_rig::cli::Caller::{self, Prompt, ScriptAtTerminal, ScriptWithoutTerminal};

const CTRL_C: &str = "\x03";
const CTRL_Z: &str = "\x1a";
const CTRL_BACKSLASH_TWICE: &str = "\x1c\x1c";
const CTRL_C_AND_THREE_CTRL_Z: &str = "\x03\x1a\x1a\x1a";
const AT_TERMINAL: &[Caller] = &[ScriptAtTerminal, Prompt];
const IN_SCRIPT: &[Caller] = &[ScriptWithoutTerminal, ScriptAtTerminal];

pub(super) struct Script {
    /// The command line that the calling shell runs. `WRAP` stands for `lock`, or for the wrapper in `reference`.
    pub(super) call: &'static str,
    /// The content of the file `job`.
    pub(super) job: &'static str,
    /// A text that the output or files must contain under the `reference` wrapper, which proves that the script works.
    pub(super) shows: &'static str,
    /// The wrapper with which `lock` is compared. The default, `env`, runs the script as if it were alone.
    pub(super) reference: &'static str,
    /// The keys that the test types once the file `ready` has a line. Afterwards the test creates the file `typed`.
    pub(super) keys: &'static str,
    pub(super) callers: &'static [Caller],
    /// The options of `lock`.
    pub(super) options: &'static str,
    /// The options of `lock` that select a guard. The comparison runs once per entry, and `""` selects the default
    /// guard.
    pub(super) guards: &'static [&'static str],
}

/// A script that consists only of the command line `call`, and needs no file `job`.
const fn call(call: &'static str, shows: &'static str) -> Script {
    let callers = &[ScriptWithoutTerminal, ScriptAtTerminal, Prompt];
    Script { call, job: "", shows, reference: "env", keys: "", callers, options: "", guards: &[""] }
}

/// A script in the file `job`. Bash runs that file, unless [`Script::called`] gives another line.
const fn job(job: &'static str, shows: &'static str) -> Script {
    Script { job, ..call("WRAP bash job", shows) }
}

impl Script {
    const fn called(self, call: &'static str) -> Self {
        Self { call, ..self }
    }

    const fn like_flock(self) -> Self {
        Self { reference: "flock lockfile", ..self }
    }

    const fn typing(self, keys: &'static str) -> Self {
        Self { keys, callers: AT_TERMINAL, ..self }
    }

    const fn only(self, callers: &'static [Caller]) -> Self {
        Self { callers, ..self }
    }

    const fn with_options(self, options: &'static str) -> Self {
        Self { options, ..self }
    }

    const fn with_both_guards(self) -> Self {
        Self { guards: &["", "--portable-guard"], ..self }
    }

    /// Sets a command line that opens and closes a terminal of its own. The calling shell's terminal is then
    /// irrelevant, so the script runs only from a shell without a terminal.
    const fn losing_terminal(self, call: &'static str) -> Self {
        self.called(call).only(&[ScriptWithoutTerminal]).with_both_guards()
    }
}

/// A program for `sed` that prints the blocked and the ignored signals up to 28. The C library reserves higher signals.
const SIGNALS: &str = r"s/^Sig(Blk|Ign).*(.{7})$/\1 \2/p";
const WAITS_FOR_KEYS: &str =
    "sleep 0.3; echo > ready; until test -e typed; do sleep 0.1; done; sleep 0.5; echo survived";
const SLEEPS: &str = "echo started; sleep 0.3; exec sh -c 'echo > ready; exec sleep 20'";
/// `timeout` signals its whole process group when it gets SIGALRM.
const STOPS_GROUP: &str = "timeout 60 WRAP bash job & until test -e ready; do sleep 0.1; done; kill -ALRM $!; wait $!";
/// A Python program that needs three seconds to save its state after Ctrl-C.
const CANCELS_QUERY: &str = "import pathlib, time
time.sleep(0.3)
try:
    pathlib.Path('ready').write_text('\\n')
    time.sleep(20)
except KeyboardInterrupt:
    time.sleep(3)
    print('saved')";
/// Runs the job under `timeout`, which creates a process group of its own. The file `pid` has the process id of the
/// program that replaces `WRAP`. When the job has ended, the calling shell appends `.` to `work.out`.
const UNDER_TIMEOUT: &str =
    r#"sh -c 'echo $$ > pid; exec "$@"' sh WRAP timeout 60 bash job; flock lockfile echo . >> work.out"#;
/// Leaves a background process that cleans up on SIGTERM. Its cleanup is to write `tidy` to `gc.out`.
const LEAVES_WORKER: &str = "(trap 'echo tidy > gc.out; exit' TERM; echo $BASHPID > pid; while :; do sleep 0.1; done) &
    until test -s pid; do sleep 0.1; done";
/// Runs the job from a prompt in a terminal of its own, and closes that terminal. All processes inherit the lock on
/// `lockfile`, so the test can wait for their end by taking that lock.
const CLOSES_TERMINAL: &str = r#"flock lockfile script -qfc "exec bash --norc +o history -ic '
    echo \$PPID > terminal; WRAP bash job; true'" /dev/null &> /dev/null &
    until test -e ready; do sleep 0.1; done; kill -KILL $(cat terminal)"#;
/// Like [`CLOSES_TERMINAL`], but the shell gets SIGHUP first, as when an IDE closes its built-in terminal.
const SIGNALS_THEN_CLOSES_TERMINAL: &str = r#"flock lockfile script -qfc "exec bash --norc +o history -ic '
    echo \$PPID > terminal; echo \$\$ > shell; WRAP bash job; true'" /dev/null &> /dev/null &
    until test -e ready; do sleep 0.1; done; kill -HUP $(cat shell); kill -KILL $(cat terminal) 2> /dev/null; true"#;
const IGNORES_SIGHUP: &str = "trap '' HUP; trap 'kill $!; echo stopped > work.out; exit' TERM
    sleep 0.3; sleep 3 & echo > ready; wait; echo survived > work.out";

/// The scripts that must behave under `lock` exactly as under the program in [`Script::reference`].
pub(super) const SAME: &[Script] = &[
    // Exit status, stdin, stdout and stderr.
    job("echo out; echo error >&2; exit 3", "next 3").called("WRAP bash job 2> error.out"),
    job("exit 255", "next 255"),
    job("exit 130", "next 130"),
    job("kill -TERM $$", "next 143").like_flock(),
    job("kill -INT $$", "next 130").like_flock(),
    job("echo failing; false", "failing").called("set -e; WRAP bash job"),
    job("read -r line; echo got $line", "got 1\n2").called("seq 2 | { WRAP bash job; cat; }"),
    call("set -o pipefail; WRAP yes | head -n 1", "next 141"),
    call("seq 100000 | WRAP gzip | gzip -d | wc -l", "100000"),
    call("echo \"[$(WRAP echo inner)]\"", "[inner]"),
    call(r"WRAP printf '%q ' '' 'a b' -- --help $'\xff\n'", "377"),
    job("echo no interpreter line $1", "line 1").called("chmod +x job; WRAP ./job 1"),
    // Child processes and background processes.
    job("seq 9 | tee >(sleep 0.3; wc -l > count.out) > /dev/null", "9").like_flock(),
    job("exec > >(sleep 0.3; cat > log.out); echo last words; exit 1", "last words").like_flock().with_both_guards(),
    job("(sleep 1; echo late > helper.out) &", "late")
        .called("WRAP timeout 60 bash job")
        .like_flock()
        .with_both_guards(),
    job("setsid sh -c 'echo > busy.out; sleep 0.3; rm busy.out; echo tidy > gc.out' &", "tidy").like_flock(),
    job("coproc { sort > sorted.out; }; echo line >&${COPROC[1]}", "line").like_flock(),
    job("sleep 20 & trap 'kill $!' EXIT; sleep 0.3", "next 0").like_flock(),
    // `flock` does not wait for `tee`, so without `cat` the order of the lines would vary.
    job("exec > >(tee log.out); echo deployed", "deployed")
        .called("set -o pipefail; WRAP bash job | cat")
        .like_flock()
        .with_both_guards(),
    job("timeout 0.1 sleep 20", "next 124"),
    job("all: a b\na b:\n\t@echo made > $@.out\nouter:\n\t+@$(W) make -sf job", "made")
        .called("make -sj2 -f job outer W=\"WRAP\""),
    // What the command inherits. In the first script, the calling shell begins by closing the file descriptors of
    // terminals that it has inherited from other tests.
    call("for fd in {3..99}; do exec {fd}>&-; done; WRAP ls /proc/self/fd 7< job 9> nine.out", "7"),
    call("WRAP cat <(echo substituted)", "substituted"),
    call("WRAP grep -h flags /proc/self/fdinfo/{0,1,2}", "flags"),
    call("ulimit -Sn 200 -Ss 4096; WRAP cat /proc/self/limits", "200"),
    job("umask; nice; id; cat /proc/self/oom_score_adj", "0027").called("umask 027; nice WRAP bash job"),
    call(
        r"ODD=$'a\n\xff' EMPTY= WRAP env -0 | grep -zvE '^(ELECTION_[A-Z_]*|.*_ANCESTORS|PWD|_)=' | sort -z | cksum",
        "next 0",
    ),
    job("greet", "hello").called("greet() { echo hello; }; export -f greet; WRAP bash job"),
    job(SIGNALS, "Ign 0000000").called("WRAP sed -Enf job /proc/self/status"),
    job(SIGNALS, "Ign 0000006").called("WRAP sed -Enf job /proc/self/status & wait").only(IN_SCRIPT),
    job(SIGNALS, "Ign 0380207")
        .called("env --ignore-signal=HUP,INT,QUIT,USR1,TSTP,TTIN,TTOU WRAP sed -Enf job /proc/self/status"),
    job(SIGNALS, "Blk 0002202").called("env --block-signal=INT,USR1,ALRM WRAP sed -Enf job /proc/self/status"),
    // Signals that other processes send.
    job("trap 'kill $!; echo reloaded' HUP; sleep 20 & sleep 0.3; echo > ready; wait; wait", "reloaded")
        .called("WRAP bash job & until test -e ready; do sleep 0.1; done; kill -HUP $!; wait $!")
        .only(IN_SCRIPT)
        .with_both_guards(),
    job(WAITS_FOR_KEYS, "survived")
        .called(
            "nohup WRAP bash job &> job.out & until test -e ready; do sleep 0.1; done; kill -HUP $!; : > typed; wait",
        )
        .only(IN_SCRIPT)
        .with_both_guards(),
    job("exec 2> /dev/null; trap 'echo tidy > tidy.out' EXIT; sh -c 'echo > ready; exec sleep 20'", "tidy")
        .called(STOPS_GROUP)
        .only(&[ScriptWithoutTerminal]),
    job("trap 'echo tidy > tidy.out; exit 1' TERM; sh -c 'echo > ready; exec sleep 20' & wait", "tidy")
        .called(STOPS_GROUP)
        .only(&[ScriptWithoutTerminal]),
    // Terminal settings, typed input, and keys such as Ctrl-C.
    job("stty -a; test -t 1", "rows 24").only(AT_TERMINAL),
    job("stty -echo; echo > ready; read -r word < /dev/tty; echo got $word", "got secret").typing("secret\n"),
    job("echo > ready; wc -l", "1\n").typing("line\n\x04"),
    call("WRAP bash --norc +o history -ic '/bin/echo inner; true'; stty echo", "inner\nnext 0").only(AT_TERMINAL),
    job(SLEEPS, "started").typing(CTRL_C),
    job(SLEEPS, "started").called("for round in 1 2; do WRAP bash job; done").typing(CTRL_C),
    job(SLEEPS, "started").called("WRAP bash job | cat").typing(CTRL_C),
    job(SLEEPS, "started").called("WRAP $E lock inner -- bash job").typing(CTRL_C),
    job(SLEEPS, "started").called("WRAP timeout 60 bash job").typing(CTRL_C).only(&[Prompt]),
    job(CANCELS_QUERY, "saved\nnext 0")
        .called("WRAP python3 job")
        .typing(CTRL_C)
        .with_options("--stop-timeout 1s")
        .with_both_guards(),
    job("trap 'exit 130' INT; sleep 0.3; echo > ready; while :; do sleep 0.1; done", "next 130").typing(CTRL_C),
    job(WAITS_FOR_KEYS, "survived")
        .called("WRAP env --ignore-signal=QUIT bash job")
        .typing(CTRL_BACKSLASH_TWICE)
        .with_both_guards(),
    job(WAITS_FOR_KEYS, "survived").called("trap '' INT; WRAP bash job").typing(CTRL_C),
];

/// A script whose behaviour `lock` changes, in a way that `docs/locks.md` lists under "What differs under a lock".
pub(super) struct Difference {
    /// The bold words with which this difference's list item in `docs/locks.md` begins.
    pub(super) listed_as: &'static str,
    pub(super) script: Script,
    /// A text that appears in the output or files under `lock`, and not under the program in [`Script::reference`].
    pub(super) lock_shows: &'static str,
}

pub(super) const DIFFERENT: &[Difference] = &[
    Difference {
        listed_as: "Daemons don't survive.",
        script: job("setsid sleep 20 & echo $! > pid", "next 0")
            .called("WRAP bash job; kill $(cat pid)")
            .only(&[ScriptWithoutTerminal]),
        lock_shows: "No such process",
    },
    Difference {
        listed_as: "Background work must finish",
        script: job(LEAVES_WORKER, "next 0")
            .called("WRAP bash job; kill -9 $(cat pid); true")
            .with_options("--stop-timeout 100ms")
            .with_both_guards(),
        lock_shows: "tidy",
    },
    Difference {
        listed_as: "Background work must finish",
        script: job("echo saved > >(sleep 4; cat > work.out)", "next 0")
            .like_flock()
            .with_options("--stop-timeout 100ms")
            .only(&[Prompt])
            .with_both_guards(),
        lock_shows: "next 125",
    },
    Difference {
        listed_as: "`sudo` gains no privileges",
        script: call("WRAP grep NoNewPrivs /proc/self/status", "NoNewPrivs:\t0"),
        lock_shows: "NoNewPrivs:\t1",
    },
    Difference {
        listed_as: "The command can't be suspended",
        script: job(WAITS_FOR_KEYS, "Stopped").called("WRAP bash job; kill -9 %1").typing(CTRL_Z).only(&[Prompt]),
        lock_shows: "survived",
    },
    Difference {
        listed_as: "The command can't be suspended",
        script: job("trap '' INT; sleep 0.3; echo > ready; sleep 20", "Stopped")
            .called("WRAP bash job; echo status $?; kill -9 %1")
            .typing(CTRL_C_AND_THREE_CTRL_Z)
            .only(&[Prompt])
            .with_both_guards(),
        lock_shows: "status 143",
    },
    Difference {
        listed_as: "The command can't be suspended",
        script: call("WRAP cat & wait $!; echo waited $?; kill -9 %1", "waited 149").only(&[Prompt]),
        lock_shows: "waited 1\n",
    },
    Difference {
        listed_as: "`kill` stops the command",
        script: job("trap 'exit 0' TERM; echo > ready; while :; do sleep 0.1; done", "next 0")
            .called("WRAP bash job & until test -e ready; do sleep 0.1; done; kill $!; wait $!"),
        lock_shows: "next 143",
    },
    Difference {
        listed_as: "`kill` stops the command",
        script: job(
            "exec 9> lockfile; flock 9; trap '' TERM HUP; printf begun > work.out; kill -TERM $(cat pid)
            sleep 3; printf ' and done' >> work.out",
            "begun and done.",
        )
        .called(UNDER_TIMEOUT)
        .with_options("--stop-timeout 100ms")
        .with_both_guards(),
        lock_shows: "begun.",
    },
    Difference {
        listed_as: "`kill` stops the command",
        script: job(
            "exec 9> lockfile; flock 9; trap '' TERM HUP; printf begun > work.out; kill -KILL $(cat pid)
            sleep 3; printf ' and done' >> work.out",
            "begun and done.",
        )
        .called(UNDER_TIMEOUT)
        .with_options("--stop-timeout 100ms")
        .with_both_guards(),
        lock_shows: "begun.",
    },
    Difference {
        listed_as: "A closed terminal stops the command",
        script: job(IGNORES_SIGHUP, "survived").losing_terminal(CLOSES_TERMINAL),
        lock_shows: "stopped",
    },
    Difference {
        listed_as: "A closed terminal stops the command",
        script: job(IGNORES_SIGHUP, "survived").losing_terminal(SIGNALS_THEN_CLOSES_TERMINAL),
        lock_shows: "stopped",
    },
    Difference {
        listed_as: "SIGTERM reaches only the first process",
        script: job("trap 'echo tidy; exit 1' TERM; sh -c 'echo > ready; exec sleep 20'", "tidy")
            .called(STOPS_GROUP)
            .only(&[ScriptWithoutTerminal]),
        lock_shows: "was killed",
    },
    Difference {
        listed_as: "The command inherits slightly different settings.",
        script: job(SIGNALS, "Ign 0015000")
            .called("env --ignore-signal=TERM,PIPE,CHLD WRAP sed -Enf job /proc/self/status"),
        lock_shows: "Ign 0000000",
    },
    Difference {
        listed_as: "The command inherits slightly different settings.",
        script: call("WRAP readlink /proc/self/fd/0 <&-", "next 1"),
        lock_shows: "/dev/null",
    },
    Difference {
        listed_as: "The command inherits slightly different settings.",
        script: call("WRAP printenv ELECTION_NAME", "next 1"),
        lock_shows: "k\nnext 0",
    },
    Difference {
        listed_as: "The command inherits slightly different settings.",
        script: job("kill -0 -- -$$", "next 1").only(&[ScriptWithoutTerminal]),
        lock_shows: "next 0",
    },
];
