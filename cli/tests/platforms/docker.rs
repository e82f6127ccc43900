//! The containers of the ECS task definitions on Docker, with the image of `packaging/Dockerfile`.
//!
//! This file stands in for ECS: it gives each task a network, obeys `dependsOn`, and replaces tasks.

use serde_json::Value;

use crate::life::{NEW_CRONTAB, Replicas, SECOND_RELEASE, Template, run_life_cycle};
use crate::machine::Machine;
use crate::site::Site;
use crate::{read, run_concurrently, wait_until};

/// The `stopTimeout` of ECS for a container that sets none, in seconds.
const DEFAULT_STOP_TIMEOUT: u64 = 30;

struct Tasks<'a> {
    machine: &'a Machine,
    site: &'a Site,
    template: Template,
    /// The definitions of a task's containers, in the order in which they start.
    containers: Vec<Value>,
    /// The names of the running tasks, which are also their host names.
    running: Vec<String>,
    /// The number of tasks that have been started so far.
    started: usize,
}

/// The container definitions of a template. Each container follows the containers that it depends on.
fn containers_in_start_order(template: Template) -> Vec<Value> {
    let read_json = |file: &str| serde_json::from_str::<Value>(&read(&format!("packaging/{file}.json"))).unwrap();
    let task = read_json(if template == Template::Sidecar { "ecs-sidecar" } else { "ecs-task" });
    let mut waiting = task["containerDefinitions"].as_array().unwrap().clone();
    if matches!(template, Template::Cron | Template::Shards) {
        let patch = read_json(&format!("{}/ecs", template.name()));
        waiting[0].as_object_mut().unwrap().extend(patch.as_object().unwrap().clone());
    }

    let mut sorted: Vec<Value> = Vec::new();
    while !waiting.is_empty() {
        let is_sorted = |needed: &Value| sorted.iter().any(|container| container["name"] == needed["containerName"]);
        let next = waiting.iter().position(|container| items(&container["dependsOn"]).all(is_sorted)).unwrap();
        sorted.push(waiting.remove(next));
    }
    sorted
}

/// The items of a list that may be missing.
fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

/// Quotes and joins words for a shell.
fn quoted<'a>(words: impl Iterator<Item = &'a Value>) -> String {
    words.map(|word| format!("'{}'", text(word))).collect::<Vec<_>>().join(" ")
}

/// The name that a container of a task has in Docker.
fn docker_name(task: &str, container: &Value) -> String {
    format!("{task}-{}", text(&container["name"]))
}

/// Translates a container definition of ECS to `docker run`.
fn docker_run(task: &str, container: &Value, release: u32, variables: &[(&str, String)]) -> String {
    let mut options = vec![format!("--name {} --network container:{task}", docker_name(task, container))];
    for (name, value) in variables {
        options.push(format!("--env {name}={value}"));
    }
    options.push(format!("--stop-timeout {}", container["stopTimeout"].as_u64().unwrap_or(DEFAULT_STOP_TIMEOUT)));
    if let Some(user) = container["user"].as_str() {
        options.push(format!("--user {user}"));
    }
    for mount in items(&container["mountPoints"]) {
        let volume = text(&mount["sourceVolume"]);
        let mode = if mount["readOnly"] == true { "ro" } else { "rw" };
        options.push(format!("--volume {task}-{volume}:{}:{mode}", text(&mount["containerPath"])));
    }
    if let Some(program) = container["entryPoint"][0].as_str() {
        options.push(format!("--entrypoint {program}"));
    }

    // `scripts/images` builds one image of `dynamo-elector`, and an image for each release of the application.
    let image = text(&container["image"]).rsplit('/').next().unwrap();
    let tag = if image == "dynamo-elector" { 1 } else { release };
    let arguments = quoted(items(&container["entryPoint"]).skip(1).chain(items(&container["command"])));
    format!("docker run --detach {} {image}:{tag} {arguments}", options.join(" "))
}

impl<'a> Tasks<'a> {
    fn new(machine: &'a Machine, site: &'a Site, template: Template) -> Self {
        let containers = containers_in_start_order(template);
        Self { machine, site, template, containers, running: Vec::new(), started: 0 }
    }

    /// Starts a task, and returns its name.
    fn start_task(&mut self, release: u32) -> String {
        self.started += 1;
        let task = format!("{}-{}", self.template.name(), self.started);

        // An idle container holds the network namespace that the containers of the task share.
        let pid = self.machine.run(&format!(
            "docker run --detach --name {task} --hostname {task} --network none pause:1 >/dev/null
            pid=$(docker inspect --format '{{{{.State.Pid}}}}' {task})
            nsenter --net --target $pid ip address add 10.99.0.1/32 dev lo
            echo $pid"
        ));
        let variables = self.site.listen_in(&self.machine.network_of(&pid));

        for container in &self.containers {
            for dependency in items(&container["dependsOn"]) {
                self.wait_for_dependency(&task, dependency);
            }
            self.machine.run(&docker_run(&task, container, release, &variables));
        }
        task
    }

    /// Waits for the condition of an entry of `dependsOn`.
    fn wait_for_dependency(&self, task: &str, dependency: &Value) {
        let needed = self.containers.iter().find(|container| container["name"] == dependency["containerName"]).unwrap();
        if dependency["condition"] == "SUCCESS" {
            let name = docker_name(task, needed);
            assert_eq!(self.machine.run(&format!("docker wait {name}")), "0", "the exit status of {name}");
        } else {
            self.wait_until_healthy(task, needed);
        }
    }

    fn wait_until_healthy(&self, task: &str, container: &Value) {
        // The first word of a health check is `CMD`.
        let command = quoted(items(&container["healthCheck"]["command"]).skip(1));
        let check = format!("docker exec {} {command}", docker_name(task, container));
        wait_until(&check, || self.machine.try_run(&check).code == 0);
    }

    /// The definition of the container that runs `dynamo-elector`.
    fn elector(&self) -> &Value {
        self.containers.iter().find(|container| container["healthCheck"].is_object()).unwrap()
    }

    /// Stops the containers of the tasks in the reverse order of their start, as ECS does.
    fn stop_tasks(&self, tasks: &[String]) {
        if tasks.is_empty() {
            return;
        }
        for container in self.containers.iter().rev() {
            let names: Vec<_> = tasks.iter().map(|task| docker_name(task, container)).collect();
            self.machine.run(&format!("docker stop {}", names.join(" ")));
        }
    }
}

impl Replicas for Tasks<'_> {
    fn deploy(&mut self, release: u32) {
        let new_tasks = vec![self.start_task(release), self.start_task(release)];
        for task in &new_tasks {
            self.wait_until_healthy(task, self.elector());
        }

        let old_tasks = std::mem::replace(&mut self.running, new_tasks);
        self.stop_tasks(&old_tasks);
    }

    fn kill(&mut self, host: &str) {
        self.machine.run(&format!("docker kill {}", docker_name(host, self.elector())));

        // ECS replaces the whole task.
        self.stop_tasks(&[host.to_owned()]);
        let replacement = self.start_task(SECOND_RELEASE);
        self.wait_until_healthy(&replacement, self.elector());
        let killed = self.running.iter().position(|task| task == host).unwrap();
        self.running[killed] = replacement;
    }

    fn reload(&self) {
        for task in &self.running {
            self.machine.run(&format!(r#"docker exec {task}-worker sh -c 'echo "{NEW_CRONTAB}" >/app/crontab'"#));
            self.machine.run(&format!("docker kill --signal HUP {task}-worker"));
        }
    }

    fn stop(&mut self) {
        self.stop_tasks(&self.running);
    }
}

impl Drop for Tasks<'_> {
    fn drop(&mut self) {
        let names = format!("docker ps --all --filter name={} --format '{{{{.Names}}}}'", self.template.name());
        let logs =
            format!("for name in $({names}); do echo $name; docker logs --tail 20 $name 2>&1 | cut -c -200; done");
        self.machine.print_on_failure(&logs);
    }
}

#[test]
#[ignore = "needs .ci/platforms"]
fn each_task_lives_on_docker() {
    let machine = Machine::boot("docker");
    machine.run("/scripts/images");

    // The image runs without root, and has the licences and the root certificates.
    let inspect = "id -u; ls /usr/local/share/doc/dynamo-elector; test -s /etc/ssl/certs/ca-certificates.crt";
    let found = machine.run(&format!("docker run --rm --network none --entrypoint sh dynamo-elector -ec '{inspect}'"));
    assert_eq!(found, "65532\nLICENSE-APACHE\nLICENSE-MIT\nNOTICES-image");

    run_concurrently("Docker", Template::ALL, |template| {
        let site = Site::new();
        let mut tasks = Tasks::new(&machine, &site, template);
        run_life_cycle(template, &site, &mut tasks);
    });
}
