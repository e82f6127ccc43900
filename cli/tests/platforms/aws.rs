//! CloudFormation, the walk-through and the definitions for ECS, and the Terraform module, on MiniStack.

use std::process::Command;

use dynamo_elector_rig::cli::finish;
use serde_json::{Value, json};

use crate::{repository, script};

#[test]
#[ignore = "needs .ci/platforms"]
fn cloudformation_and_terraform_make_the_same_and_ecs_takes_the_definitions() {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare", "--net", "--pid", "--kill-child", "--mount-proc"]);
    let settings = std::env::vars().filter(|(name, _)| name.starts_with("PLATFORMS_") || name == "PATH");
    command.arg(script("aws")).current_dir(repository()).env_clear().envs(settings);
    let made: Value = serde_json::from_str(&finish(command).ok().stdout).unwrap();
    assert_eq!((&made["service"], made["definitions"].as_array().unwrap().len()), (&json!("ACTIVE"), 4));

    // MiniStack would create an existing table again, which AWS refuses. So the second stack must not try.
    assert_eq!(made["tables"], json!([1, 0]));

    let stack = &made["cloudformation"];
    assert_eq!(stack["role"], json!(["third-candidate", "third-scheduler", "third-shard-member"]));
    for alarm in ["no-leader", "work-failing", "paused", "job-failing"] {
        let metric = stack["alarms"][format!("third-nightly-billing-{alarm}")][0].as_str().unwrap();
        assert!(stack["filters"][metric].is_string(), "{metric}");
    }
    // The manual has made the table `locks`, the stack with alarms uses `third`, and the module has made `other`.
    let module: Value = serde_json::from_str(&made["terraform"].to_string().replace("other", "third")).unwrap();
    assert_eq!(module, *stack);
}
