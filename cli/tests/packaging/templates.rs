//! Checks that the templates agree with the program and the manual. The suite `platforms` runs the templates.

use std::time::Duration;

use dynamo_elector_rig::checks::{assert_in_range, assert_lacks, case};
use serde_json::Value;

use crate::{ECS_TASKS, TERRAFORM_MODULE, cloudformation, parse_yaml, read, read_json, strings};

/// The name of the election in the templates.
pub(crate) const NAME: &str = "nightly-billing";

/// The time between a platform's SIGTERM and SIGKILL must exceed [`Invocation::time_to_stop`] by this margin, according
/// to `docs/deploy.md`.
const HANDOFF: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Template {
    Worker,
    Cron,
    Shards,
    Sidecar,
}

impl Template {
    const ALL: [Self; 4] = [Self::Worker, Self::Cron, Self::Shards, Self::Sidecar];

    /// The template's name, which is also its folder in `packaging/`. [`Self::Worker`] has no folder.
    fn name(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Cron => "cron",
            Self::Shards => "shards",
            Self::Sidecar => "sidecar",
        }
    }

    /// Whether the template is a patch for the worker's container, on Kubernetes and on ECS.
    fn patches_the_worker(self) -> bool {
        matches!(self, Self::Cron | Self::Shards)
    }
}

/// How a template starts the program on a platform.
#[derive(Debug)]
pub(crate) struct Invocation {
    /// The platform and the template, for the message of a failure.
    source: String,
    /// The words after `dynamo-elector`.
    pub(crate) arguments: Vec<String>,
    /// The time between the platform's SIGTERM and its SIGKILL.
    grace_period: Duration,
}

impl Invocation {
    fn subcommand(&self) -> &str {
        &self.arguments[0]
    }

    fn option(&self, name: &str) -> Option<&str> {
        let at = self.arguments.iter().position(|word| word == name)?;
        Some(&self.arguments[at + 1])
    }

    /// The time for the work to stop, as `docs/deploy.md` defines it.
    fn time_to_stop(&self) -> Duration {
        let option_or = |name, default| humantime::parse_duration(self.option(name).unwrap_or(default)).unwrap();
        match self.subcommand() {
            "serve" => option_or("--drain", "2s"),
            "cron" => option_or("--drain", "20s") + option_or("--stop-timeout", "5s"),
            _ => option_or("--stop-timeout", "5s"),
        }
    }
}

/// The arguments that a container passes to `dynamo-elector`, or `None` if the container runs another program.
fn elector_arguments(image: &Value, entry_point: &Value, command: &Value) -> Option<Vec<String>> {
    let entry_point = strings(entry_point);
    // Without an entry point, the image `dynamo-elector` runs the program of the same name.
    let program = entry_point.first().map_or(image.as_str().unwrap(), String::as_str);
    if !program.ends_with("dynamo-elector") {
        return None;
    }
    Some(entry_point.into_iter().skip(1).chain(strings(command)).collect())
}

/// Splits a command line at blanks, except between quotation marks.
fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    for (index, part) in line.split('"').enumerate() {
        let is_quoted = index % 2 == 1;
        if is_quoted {
            words.push(part.to_owned());
        } else {
            words.extend(part.split_whitespace().map(str::to_owned));
        }
    }
    words
}

fn systemd(template: Template) -> Invocation {
    let mut unit = read("packaging/dynamo-elector@.service");
    if template != Template::Worker {
        let drop_in = read(&format!("packaging/{}/systemd.conf", template.name()));
        unit += &drop_in.replace("\\\n", "");
    }

    // The last value of a setting counts, so the drop-in overrides the unit.
    let setting = |name: &str| unit.lines().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).unwrap();
    let command = setting("ExecStart").replace("%i", NAME).replace("$COMMAND", "/app/worker --verbose");
    Invocation {
        source: format!("systemd {}", template.name()),
        arguments: split_words(command.strip_prefix("/usr/local/bin/dynamo-elector ").unwrap()),
        grace_period: humantime::parse_duration(setting("TimeoutStopSec")).unwrap(),
    }
}

/// The specification of a template's pod, with the patch of its variant.
fn kubernetes_pod(template: Template) -> Value {
    let file = if template == Template::Sidecar { "kubernetes-sidecar.yaml" } else { "kubernetes.yaml" };
    let objects = parse_yaml(&read(&format!("packaging/{file}")));
    let mut deployment = objects.into_iter().find(|object| object["kind"] == "Deployment").unwrap();
    if template.patches_the_worker() {
        let overlay = &parse_yaml(&read(&format!("packaging/{}/kustomization.yaml", template.name())))[0];
        let patch = &parse_yaml(overlay["patches"][0]["patch"].as_str().unwrap())[0];
        for change in patch.as_array().unwrap() {
            assert_eq!(change["op"], "replace", "this test can apply no other operation");
            *deployment.pointer_mut(change["path"].as_str().unwrap()).unwrap() = change["value"].clone();
        }
    }
    deployment["spec"]["template"]["spec"].take()
}

/// The container of a pod that runs `dynamo-elector`, and the arguments that it passes.
fn elector_container(pod: &Value) -> (&Value, Vec<String>) {
    let mut containers = ["initContainers", "containers"].into_iter().flat_map(|list| pod[list].as_array().unwrap());
    let found = containers.find_map(|container| {
        let arguments = elector_arguments(&container["image"], &container["command"], &container["args"])?;
        Some((container, arguments))
    });
    found.unwrap()
}

fn kubernetes(template: Template) -> Invocation {
    let pod = kubernetes_pod(template);
    let (_, arguments) = elector_container(&pod);
    Invocation {
        source: format!("Kubernetes {}", template.name()),
        arguments,
        grace_period: Duration::from_secs(pod["terminationGracePeriodSeconds"].as_u64().unwrap()),
    }
}

pub(crate) fn ecs(template: Template) -> Invocation {
    let file = if template == Template::Sidecar { "ecs-sidecar.json" } else { "ecs-task.json" };
    let mut task = read_json(&format!("packaging/{file}"));
    let role = task["taskRoleArn"].as_str().unwrap();
    assert!(role.ends_with(":role/locks-candidate"), "{file} has the role {role}");

    let container = &mut task["containerDefinitions"][0];
    if template.patches_the_worker() {
        let patch = read_json(&format!("packaging/{}/ecs.json", template.name()));
        container.as_object_mut().unwrap().extend(patch.as_object().unwrap().clone());
    }
    Invocation {
        source: format!("ECS {}", template.name()),
        arguments: elector_arguments(&container["image"], &container["entryPoint"], &container["command"]).unwrap(),
        grace_period: Duration::from_secs(container["stopTimeout"].as_u64().unwrap()),
    }
}

/// Each template on each platform.
fn all_invocations() -> Vec<Invocation> {
    Template::ALL.into_iter().flat_map(|template| [systemd(template), kubernetes(template), ecs(template)]).collect()
}

/// The policies that CloudFormation attaches to the role `locks-candidate`, by their names in `iam/`.
fn policies_of_role() -> Vec<String> {
    let resources = cloudformation();
    let mut policies = Vec::new();
    for resource in strings(&resources["CandidateRole"]["Properties"]["ManagedPolicyArns"]) {
        let name = resources[resource]["Properties"]["ManagedPolicyName"].as_str().unwrap();
        policies.push(name.replace("${TableName}-", ""));
    }
    policies
}

#[test]
fn terraform_and_manual_attach_each_policy_of_the_stack() {
    let terraform = read(TERRAFORM_MODULE);
    let (_, attachments) = terraform.split_once("aws_iam_role_policy_attachment").unwrap();
    let manual = read("docs/deploy.md");
    let policies = policies_of_role();
    assert!(!policies.is_empty(), "CloudFormation attaches no policy to the role");

    for policy in policies {
        let begins_a_list = attachments.contains(&format!("[\"{policy}\""));
        let ends_a_list = attachments.contains(&format!("\"{policy}\"]"));
        assert!(begins_a_list || ends_a_list, "the Terraform module does not attach {policy}");

        let option = format!("--attach-policy-arn arn:aws:iam::ACCOUNT:policy/locks-{policy} ");
        assert!(manual.contains(&option), "docs/deploy.md does not attach {policy}");
    }
}

#[test]
fn grace_periods_follow_the_rule() {
    let rule = format!("to stop + {} s**", HANDOFF.as_secs());
    assert!(read("docs/deploy.md").contains(&rule), "docs/deploy.md must say {rule:?}");

    for invocation in all_invocations() {
        let _case = case!(invocation);
        assert_in_range("the grace period", invocation.grace_period, invocation.time_to_stop() + HANDOFF..);
    }
}

/// A user can add `--for-clients` to a sidecar that listens on a port only if the sidecar has an API token.
#[test]
fn each_sidecar_has_a_check_and_an_api_token() {
    for sidecar in all_invocations().iter().filter(|invocation| invocation.subcommand() == "serve") {
        assert!(sidecar.option("--check").is_some(), "{} lacks --check", sidecar.source);
        assert!(sidecar.option("--api-token-file").is_some(), "{} lacks --api-token-file", sidecar.source);
    }
}

/// With `--trial`, each new process would depose the leader. A `dnsConfig` with `ndots` would change how the
/// application's own names are resolved.
#[test]
fn templates_leave_a_healthy_service_alone() {
    for invocation in all_invocations() {
        assert_eq!(invocation.option("--trial"), None, "{}", invocation.source);
    }
    for file in ["packaging/kubernetes.yaml", "packaging/kubernetes-sidecar.yaml"] {
        assert_lacks(read(file), "dnsConfig");
    }
}

/// The health check must use `/livez`, because `/startupz` always passes after its first success, and `/readyz` fails
/// in an outage of the table.
#[test]
fn ecs_checks_liveness() {
    for file in ECS_TASKS {
        let health_check = strings(&read_json(file)["containerDefinitions"][0]["healthCheck"]["command"]);
        let url = health_check.last().unwrap();
        assert!(url.ends_with("/livez"), "{file} checks {url}");
    }
}

#[test]
fn kubernetes_neither_starves_nor_restarts_a_busy_leader() {
    for template in Template::ALL {
        let _case = case!(template);
        let pod = kubernetes_pod(template);
        let (container, _) = elector_container(&pod);

        assert_eq!(container["resources"]["requests"]["cpu"], "100m");
        assert_eq!(container["resources"]["limits"]["cpu"], Value::Null);
        assert_eq!(container["livenessProbe"]["timeoutSeconds"], 5);
    }
}
