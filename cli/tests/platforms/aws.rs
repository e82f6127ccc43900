//! Applies the CloudFormation template, the Terraform module, the ECS task definitions and the ECS commands of
//! `docs/deploy.md` to MiniStack, an emulator of AWS.

use std::process::Command;

use dynamo_elector_rig::cli::finish;
use serde_json::{Value, json};

use crate::{repository, script};

/// Runs `scripts/aws` in namespaces without a network. Returns the resources that `scripts/resources.py` then finds.
fn apply_templates() -> Value {
    let variables = std::env::vars().filter(|(name, _)| name.starts_with("PLATFORMS_") || name == "PATH");
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--net", "--pid", "--kill-child", "--mount-proc"]);
    command.arg(script("aws")).current_dir(repository()).env_clear().envs(variables);
    serde_json::from_str(&finish(command).ok().stdout).unwrap()
}

/// The CloudFormation stack of `docs/deploy.md` creates the table `locks`. A second stack with alarms uses the existing
/// table `third`. The Terraform module creates the table `other`.
#[test]
#[ignore = "needs .ci/platforms"]
fn cloudformation_and_terraform_make_the_same_and_ecs_takes_the_definitions() {
    let created = apply_templates();

    // The commands in `docs/deploy.md` register one task definition, and `scripts/aws` registers three more.
    assert_eq!(created["service"], "ACTIVE");
    assert_eq!(created["definitions"].as_array().unwrap().len(), 4, "{}", created["definitions"]);

    // AWS refuses to create a table that exists, but MiniStack does not. So the test itself checks that the second
    // stack creates no table.
    assert_eq!(created["tables"], json!([1, 0]), "the number of tables in each stack");

    let stack = &created["cloudformation"];
    assert_eq!(stack["role"], json!(["third-candidate", "third-scheduler", "third-shard-member"]));
    for alarm in ["no-leader", "work-failing", "paused", "job-failing"] {
        let metric = stack["alarms"][format!("third-nightly-billing-{alarm}")][0].as_str().unwrap();
        assert!(stack["filters"][metric].is_string(), "no filter produces the metric {metric} of the alarm {alarm}");
    }

    // Terraform has created the same resources as CloudFormation, but for the table `other` instead of `third`.
    let module: Value = serde_json::from_str(&created["terraform"].to_string().replace("other", "third")).unwrap();
    assert_eq!(module, *stack);
}
