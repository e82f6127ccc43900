//! The Kubernetes templates on a real kubelet. Each test has a namespace with the pod security level `restricted`.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use dynamo_elector_rig::checks::assert_contains;
use serde_json::{Value, json};

use crate::life::{FIRST_RELEASE, NEW_CRONTAB, REPLICAS, Replicas, Template, run_life_cycle};
use crate::machine::Machine;
use crate::site::{NAME, Partition, Site, uptime};
use crate::{print_measurement, wait_until};

/// The shortest time for which a test observes a stalled rollout.
const STALL: Duration = Duration::from_secs(45);

/// The node that all running tests share. The first test boots the node, and the last test removes it.
fn shared_node() -> Arc<Machine> {
    static NODE: Mutex<Weak<Machine>> = Mutex::new(Weak::new());
    let mut shared = NODE.lock().expect("the node did not start in another test");
    if let Some(node) = shared.upgrade() {
        return node;
    }

    let node = Arc::new(Machine::boot("node"));
    node.run("/scripts/images; /scripts/cluster");
    *shared = Arc::downgrade(&node);
    node
}

/// A deployment of a template in a namespace of its own.
struct Pods {
    node: Arc<Machine>,
    namespace: String,
    /// The objects of the template, with the test's changes. [`Self::apply`] sends them to the cluster.
    objects: Vec<Value>,
}

impl Pods {
    /// Creates the namespace, and configures the template to use the table and journal of `site`. No pod starts yet.
    fn new(site: &Site, namespace: &str, template: Template) -> Self {
        let node = shared_node();
        let print_manifests = match template {
            Template::Worker => "cat kubernetes.yaml".to_owned(),
            Template::Sidecar => "cat kubernetes-sidecar.yaml".to_owned(),
            Template::Cron | Template::Shards => {
                format!("kubectl kustomize --load-restrictor LoadRestrictionsNone {}", template.name())
            }
        };
        let documents = node.run(&format!(
            "kubectl create namespace {namespace} >&2
            kubectl label namespace {namespace} pod-security.kubernetes.io/{{enforce,warn}}=restricted >&2
            cd /repository/packaging
            {print_manifests} | kubectl create --namespace {namespace} --dry-run=client --output json --filename -"
        ));
        let objects = serde_json::Deserializer::from_str(&documents).into_iter().map(Result::unwrap).collect();

        let variables = site.listen_in(&node.network());
        let mut pods = Self { node, namespace: namespace.to_owned(), objects };
        for (name, value) in variables {
            pods.set_variable(name, &value);
        }
        pods
    }

    #[track_caller]
    fn kubectl(&self, line: &str) -> String {
        self.node.run(&format!("kubectl --namespace {} {line}", self.namespace))
    }

    /// The containers and init containers of the template.
    fn containers(&mut self) -> impl Iterator<Item = &mut Value> {
        let deployment = self.objects.iter_mut().find(|object| object["kind"] == "Deployment").unwrap();
        let pod = deployment["spec"]["template"]["spec"].as_object_mut().unwrap();
        let lists = pod.iter_mut().filter(|(field, _)| matches!(field.as_str(), "containers" | "initContainers"));
        lists.flat_map(|(_, list)| list.as_array_mut().unwrap())
    }

    fn set_variable(&mut self, name: &str, value: &str) {
        for container in self.containers() {
            let variables = container.as_object_mut().unwrap().entry("env").or_insert(json!([]));
            variables.as_array_mut().unwrap().push(json!({ "name": name, "value": value }));
        }
    }

    /// The `args` of the container that runs `dynamo-elector`. In the sidecar's template they begin with the
    /// subcommand, whereas in the worker's template they begin after the subcommand.
    fn arguments(&mut self) -> &mut Vec<Value> {
        self.containers().find_map(|container| container.get_mut("args")?.as_array_mut()).unwrap()
    }

    fn insert_arguments(&mut self, at: usize, words: &[&str]) {
        self.arguments().splice(at..at, words.iter().copied().map(Value::from));
    }

    /// Adds `--trial` to the worker's template, as `docs/deploy.md` describes.
    fn add_trial(&mut self) {
        self.insert_arguments(0, &["--trial", "10s"]);
    }

    fn apply(&self) {
        let file = format!("/tmp/{}.json", self.namespace);
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": self.objects });
        self.node.write(&file, &list.to_string());
        self.kubectl(&format!("apply --warnings-as-errors --filename {file}"));
    }

    fn list(&self) -> Vec<Value> {
        let list: Value = serde_json::from_str(&self.kubectl("get pods --output json")).unwrap();
        list["items"].as_array().unwrap().clone()
    }

    fn names(&self) -> Vec<String> {
        self.list().iter().map(name_of).collect()
    }

    fn wait_for_rollout(&self, replicas: usize) {
        self.kubectl(&format!("rollout status --timeout 300s deployment/{NAME}"));
        wait_until("the end of the old pods", || {
            let pods = self.list();
            pods.len() == replicas && pods.iter().all(is_ready)
        });
    }

    /// Deploys a healthy release, and then the faulty release that `add_fault` makes of it. Checks that the rollout
    /// stalls for `reason`, that the old pods continue to work, and that `rollout undo` removes only the new pods.
    fn assert_rollout_stalls(&mut self, site: &Site, reason: &str, add_fault: impl FnOnce(&mut Self)) {
        self.deploy(FIRST_RELEASE);
        site.wait_for_work("the first release");
        let old_pods = self.names();
        let began_at = uptime();

        add_fault(self);
        self.apply();
        wait_until(reason, || self.list().iter().filter(|pod| self.has_failed_for(pod, reason)).count() == REPLICAS);

        let worked = || time_worked_by(&old_pods, site, began_at);
        let elapsed = || uptime().saturating_sub(began_at);
        wait_until("work during 80 % of the stall", || elapsed() > STALL && worked() > elapsed() * 8 / 10);
        print_measurement(&format!("the old pods have worked for {:?} of {:?}", worked(), elapsed()));

        let pods = self.list();
        assert_eq!(pods.len(), 2 * REPLICAS, "the old and the new pods must all exist: {:?}", self.names());
        for ready_pod in pods.iter().filter(|pod| is_ready(pod)).map(name_of) {
            assert!(old_pods.contains(&ready_pod), "{ready_pod} of the faulty release is ready");
        }

        self.kubectl(&format!("rollout undo deployment/{NAME}"));
        self.wait_for_rollout(REPLICAS);
        assert_eq!(self.names(), old_pods);
        site.wait_for_work("work after the undo");
        site.assert_no_overlap_or_denial();
    }

    /// Whether a pod reports `reason` for its failure. A sidecar stays unready and reports the reason at `/readyz`. A
    /// failed `--trial` makes the container exit, so the reason is in the log of the previous container.
    fn has_failed_for(&self, pod: &Value, reason: &str) -> bool {
        let Some(address) = pod["status"]["podIP"].as_str() else { return false };
        let probe = format!("curl --silent --max-time 5 http://{address}:4040/readyz");
        let previous_log = format!("kubectl --namespace {} logs --previous {}", self.namespace, name_of(pod));
        self.node.try_run(&format!("{probe} || true; {previous_log}")).stdout.contains(reason)
    }

    /// Checks that the disruption budget allows the eviction of all pods while the table is unreachable.
    fn assert_evictable_without_table(&self, site: &Site) {
        site.set_partition(Partition::AllReplicas);
        wait_until("no ready pod", || !self.list().iter().any(is_ready));
        wait_until("the budget", || self.kubectl("get pdb --output 'jsonpath={..currentHealthy}'") == "0");

        for name in self.names() {
            let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
            let path = format!("/api/v1/namespaces/{}/pods/{name}/eviction", self.namespace);
            self.kubectl(&format!("create --raw {path} --filename - <<<'{eviction}'"));
        }
    }

    /// Scales the deployment to zero, and checks that both pods end in the phase `Succeeded`.
    fn assert_pods_stop_successfully(&self) {
        // A finalizer keeps each pod after its end, so that the test can read the phase.
        for name in self.names() {
            self.kubectl(&format!(r#"patch pod {name} --patch '{{"metadata":{{"finalizers":["test/kept"]}}}}'"#));
        }

        self.kubectl(&format!("scale --replicas 0 deployment/{NAME}"));

        let phases = || self.kubectl("get pods --output 'jsonpath={.items[*].status.phase}'");
        wait_until("the end of the pods", || !phases().contains("Running"));
        assert_eq!(phases(), "Succeeded Succeeded");
    }
}

fn name_of(pod: &Value) -> String {
    pod["metadata"]["name"].as_str().unwrap().to_owned()
}

fn is_ready(pod: &Value) -> bool {
    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// How long these pods have worked as the leader since a time, without the gaps between terms.
fn time_worked_by(pods: &[String], site: &Site, since: Duration) -> Duration {
    let reports = site.reports_since(since).remove("leader").unwrap_or_default();
    let mut worked = Duration::ZERO;
    for (report, next) in reports.iter().zip(reports.iter().skip(1)) {
        if report.fencing_token == next.fencing_token && pods.contains(&report.host) {
            worked += next.before.saturating_sub(report.before);
        }
    }
    worked
}

impl Replicas for Pods {
    fn deploy(&mut self, release: u32) {
        for container in self.containers() {
            let is_elector = container["image"].as_str().unwrap().starts_with("dynamo-elector");
            let image = if is_elector { "dynamo-elector:1".to_owned() } else { format!("{NAME}:{release}") };
            container["image"] = image.into();
        }

        self.apply();
        self.wait_for_rollout(REPLICAS);
    }

    fn kill(&mut self, host: &str) {
        let pod: Value = serde_json::from_str(&self.kubectl(&format!("get pod {host} --output json"))).unwrap();
        let lists = ["initContainerStatuses", "containerStatuses"];
        let mut containers = lists.iter().flat_map(|list| pod["status"][list].as_array().unwrap());
        let elector = containers.find(|container| container["name"] == "worker" || container["name"] == "elector");
        let id = elector.unwrap()["containerID"].as_str().unwrap().trim_start_matches("containerd://");

        self.node.run(&format!("ctr --namespace k8s.io task kill --signal KILL {id}"));

        let get_restart_counts = format!("get pod {host} --output 'jsonpath={{..restartCount}}'");
        wait_until("the restart", || self.kubectl(&get_restart_counts).contains(['1', '2', '3']));
        self.kubectl(&format!("wait --timeout 300s --for condition=Ready pod/{host}"));
    }

    fn reload(&self) {
        for name in self.names() {
            self.kubectl(&format!(r#"exec {name} -- sh -c 'echo "{NEW_CRONTAB}" >/app/crontab; kill -HUP 1'"#));
        }
    }

    fn stop(&mut self) {
        self.kubectl(&format!("delete --cascade=foreground --timeout 300s deployment/{NAME}"));
    }
}

impl Drop for Pods {
    fn drop(&mut self) {
        let kubectl = format!("kubectl --namespace {}", self.namespace);
        let logs = format!("{kubectl} logs --selector app --all-containers --prefix --tail 20");
        self.node.print_on_failure(&format!("{kubectl} get pods; {kubectl} events | tail -n 20; {logs}"));

        // Pods that stayed would take processor time from the following tests.
        self.node.try_run(&format!("kubectl delete namespace --wait=false {}", self.namespace));
    }
}

fn run_life_cycle_of(template: Template) {
    let site = Site::new();
    let mut pods = Pods::new(&site, template.name(), template);
    run_life_cycle(template, &site, &mut pods);
}

#[test]
#[ignore = "needs .ci/platforms"]
fn worker_lives() {
    run_life_cycle_of(Template::Worker);
}

#[test]
#[ignore = "needs .ci/platforms"]
fn cron_lives() {
    run_life_cycle_of(Template::Cron);
}

#[test]
#[ignore = "needs .ci/platforms"]
fn group_of_shards_lives() {
    run_life_cycle_of(Template::Shards);
}

#[test]
#[ignore = "needs .ci/platforms"]
fn sidecar_lives() {
    run_life_cycle_of(Template::Sidecar);
}

#[test]
#[ignore = "needs .ci/platforms"]
fn standby_restarts_and_scaling_do_not_interrupt_the_worker() {
    let site = Site::new();
    let mut pods = Pods::new(&site, "steady", Template::Worker);
    pods.deploy(FIRST_RELEASE);
    let leader = site.wait_for_work("the worker");

    let standby = pods.names().into_iter().find(|name| *name != leader.host).unwrap();
    pods.kill(&standby);
    pods.kubectl(&format!("delete pod {standby}"));
    pods.wait_for_rollout(REPLICAS);

    // Without this annotation, Kubernetes may remove the leader: it chooses at random among pods of a similar age.
    pods.kubectl(&format!("annotate pod {} controller.kubernetes.io/pod-deletion-cost=1", leader.host));
    for replicas in [5, REPLICAS] {
        pods.kubectl(&format!("scale --replicas {replicas} deployment/{NAME}"));
        pods.wait_for_rollout(replicas);
    }
    site.wait_for_work("work after the scaling");

    let reports = &site.reports_since(leader.before)["leader"];
    let mut fencing_tokens: Vec<_> = reports.iter().map(|report| report.fencing_token).collect();
    fencing_tokens.dedup();
    assert_eq!(fencing_tokens, [leader.fencing_token]);
    site.assert_no_overlap_or_denial();
}

#[test]
#[ignore = "needs .ci/platforms"]
fn release_whose_first_start_fails_rolls_out() {
    let site = Site::new();
    let mut pods = Pods::new(&site, "fails-once", Template::Worker);
    pods.deploy(FIRST_RELEASE);
    let old_pods = pods.names();
    let began_at = uptime();

    pods.add_trial();
    pods.set_variable("FAILS_ONCE", "1");
    pods.deploy(FIRST_RELEASE);
    let length = uptime().saturating_sub(began_at);
    print_measurement(&format!("rollout in {length:?}, at most {:?} without work", site.longest_gap_since(began_at)));

    // Each new pod's container has exited once with status 122, which means that its command failed during `--trial`.
    let codes = pods.kubectl("get pods --output 'jsonpath={..containerStatuses[*].lastState.terminated.exitCode}'");
    assert_eq!(codes, "122 122");
    site.wait_for_report("the new release", |report| !old_pods.contains(&report.host));
    site.assert_no_overlap_or_denial();
}

#[test]
#[ignore = "needs .ci/platforms"]
fn release_whose_worker_exits_stalls() {
    let site = Site::new();
    let mut pods = Pods::new(&site, "exits", Template::Worker);
    pods.add_trial();

    pods.assert_rollout_stalls(&site, "the command has ended with exit code 1", |pods| pods.set_variable("FAILS", "1"));
    pods.assert_pods_stop_successfully();
}

#[test]
#[ignore = "needs .ci/platforms"]
fn release_whose_check_fails_stalls() {
    let site = Site::new();
    let mut pods = Pods::new(&site, "sick", Template::Worker);
    pods.add_trial();
    pods.insert_arguments(0, &["--check", r#"test -z "$IS_SICK""#, "--check-every", "1s"]);

    pods.assert_rollout_stalls(&site, "--check has failed", |pods| pods.set_variable("IS_SICK", "1"));
    pods.assert_evictable_without_table(&site);
}

#[test]
#[ignore = "needs .ci/platforms"]
fn release_with_a_wrong_health_url_stalls_and_clients_get_locks() {
    let site = Site::new();
    let mut pods = Pods::new(&site, "wrong-url", Template::Sidecar);
    pods.insert_arguments(1, &["--for-clients", "reports/*"]);

    pods.assert_rollout_stalls(&site, "--check does not pass", |pods| {
        let check = pods.arguments().last_mut().unwrap();
        *check = check.as_str().unwrap().replace("/healthz", "/wrong").into();
    });

    // The application takes a lock with the API token that the sidecar has written to the shared volume.
    site.aws.enforce(site.aws.policies("lock-user", "reports/*"));
    let post = r#"wget -q -O - --post-data "" --header "Authorization: Bearer $(cat /elector/token)""#;
    let url = "http://127.0.0.1:4040/v1/locks?name=reports/1";
    let response = pods.kubectl(&format!("exec deployment/{NAME} -- sh -c '{post} {url}'"));
    assert_contains(response, "fencing_token");

    pods.assert_evictable_without_table(&site);
}
