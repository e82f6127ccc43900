//! Finds the commit that `--version` names, so that operators can tell apart builds with the same version, and the
//! folder of the IAM policies.

use std::path::Path;
use std::process::Command;

/// What the program is built from, besides this script.
const SOURCES: [&str; 5] = ["src", "Cargo.toml", "../src", "../Cargo.toml", "../Cargo.lock"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let build = of_package().or_else(of_clone).unwrap_or_else(|| "unknown commit".to_owned());
    println!("cargo::rustc-env=DYNAMO_ELECTOR_BUILD={build}");

    // `cli/iam` has symbolic links, which `cargo package` replaces with the files. Some clones have no symbolic links, so
    // a clone uses the originals. These paths are relative to `src/commands/table/policy.rs`.
    let is_clone = Path::new("../iam/candidate.json").exists() && !Path::new("Cargo.toml.orig").exists();
    let policies = if is_clone { "../../../../iam" } else { "../../../iam" };
    println!("cargo::rustc-env=IAM_POLICIES={policies}");
}

/// `cargo package` leaves the commit in this file, as `"sha1": "…"`.
fn of_package() -> Option<String> {
    let text = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let commit = text.split('"').skip_while(|part| *part != "sha1").nth(2)?.get(..8)?;
    Some(format!("{commit}{}", if text.contains("\"dirty\": true") { ", modified" } else { "" }))
}

fn of_clone() -> Option<String> {
    // Otherwise git would find the repository of a project that has a copy of these sources.
    if !Path::new("../.git").exists() {
        return None;
    }
    let commit = git(&["log", "-1", "--no-show-signature", "--abbrev=8", "--format=%h %cs"])?;
    // Each commit, checkout and reset writes one of these. Cargo would take a missing file for a changed one.
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        if let Some(file) = git(&["rev-parse", "--git-path", name]).filter(|file| Path::new(file).exists()) {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    // Each run of this script builds all tests of this package again, so it watches no sources during development.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        return Some(format!("{commit}, debug"));
    }
    for source in SOURCES {
        println!("cargo::rerun-if-changed={source}");
    }
    let changes = git(&[&["--no-optional-locks", "status", "--porcelain", "--"], &SOURCES[..]].concat())?;
    Some(if changes.is_empty() { commit } else { format!("{commit}, modified") })
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
