//! The program that runs the simulators and model checks: `cargo run --release -p dynamo-elector-sim -- --help`.

fn main() -> std::process::ExitCode {
    dynamo_elector_sim::cli::main()
}
