//! [`OperatorModel`], which runs an operator's steps over REST and checks the invariants after each.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::{MirrorState, MirrorTopicHealth, TopicRole};
use broker::config::BrokerConfig;
use disk::faulty::FaultyDisk;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use serde_json::{Value, json};
use wire::ids::TopicId;

use super::observation::ClusterObservation;
use crate::combinations::mirror_cluster::{MIRROR, TestCluster};
use crate::support::{self, poll_until, rest};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OperatorStep {
    Create(&'static [&'static str]),
    Failback(&'static [&'static str]),
    Update(&'static [&'static str]),
    Pause,
    Resume,
    Switchover { force: bool },
    Cancel,
    Failover,
    Resync,
    Delete { topics: bool },
    Unseal(&'static str),
    CreateTopic(&'static str),
    DeleteTopic(&'static str),
    UndeleteTopic(&'static str),
    AddPartition(&'static str),
    Write(&'static str),
    Stop,
    Start,
}

/// The response to a step, or the text of its error.
type StepResult = Result<Value, String>;

/// Two single-broker clusters, called side 0 and side 1.
#[derive(Default)]
pub struct OperatorModel {
    machines: Vec<(BrokerConfig, Arc<FaultyDisk>)>,
    clusters: [Option<TestCluster>; 2],
    /// The state after the previous step, and the records that were acknowledged since.
    expected: [ClusterObservation; 2],
    confirmed_renames: BTreeSet<TopicId>,
    confirmed_deletions: BTreeSet<TopicId>,
    steps: u32,
}

impl OperatorModel {
    pub async fn start() -> Self {
        let mut model = Self::default();
        for side in 0..2 {
            let (mut config, addresses) =
                (support::config(), local_cluster::supervise::free_addresses(2).unwrap());
            (config.grpc.addr, config.peer.addr) = (addresses[0], addresses[1]);
            model.machines.push((config, Arc::new(FaultyDisk::without_crashes())));
            model.run(&[(side, OperatorStep::Start)]).await;
        }
        model
    }

    pub async fn stop(self) {
        futures::future::join_all(self.clusters.into_iter().flatten().map(TestCluster::stop)).await;
    }

    pub fn is_running(&self, side: usize) -> bool {
        self.clusters[side].is_some()
    }

    pub fn mirror_state(&self, side: usize) -> Option<MirrorState> {
        self.expected[side].mirror.as_ref().map(|mirror| mirror.state)
    }

    /// Runs steps that must succeed.
    pub async fn run(&mut self, steps: &[(usize, OperatorStep)]) {
        for (side, step) in steps {
            self.step(*side, *step).await.unwrap();
        }
    }

    pub fn step(&mut self, side: usize, step: OperatorStep) -> LocalBoxFuture<'_, StepResult> {
        Box::pin(async move {
            self.steps += 1;
            let result = self.execute(side, step).boxed_local().await;
            eprintln!(
                "{}: {step:?} on side {side}: {}",
                self.steps,
                result.as_ref().err().map_or("ok", String::as_str)
            );
            // Mirroring is asynchronous, so the invariants apply once both mirrors have reacted.
            let observed = poll_until(async || self.observe().await, Result::is_ok).await.unwrap();
            let before = std::mem::replace(&mut self.expected, observed);
            for (side, before) in before.iter().enumerate() {
                self.check_promotion(side, before, step);
                if result.is_ok() && self.is_running(0) && self.is_running(1) {
                    self.check_diagnosis(side).await;
                }
            }
            result
        })
    }

    fn cluster(&self, side: usize) -> &TestCluster {
        self.clusters[side].as_ref().unwrap()
    }

    async fn send(&self, side: usize, request_line: &str, body: Value) -> StepResult {
        let (status, response) = self.cluster(side).try_send(request_line, body).await;
        if status < 300 { Ok(response) } else { Err(response.to_string()) }
    }

    async fn execute(&mut self, side: usize, step: OperatorStep) -> StepResult {
        let local = self.expected[side].clone();
        let from = self.machines.get(1 - side).map(|(config, _)| config.grpc.addr.to_string());
        let mirror = |topics: &[&str], failback: bool| json!({ "name": MIRROR, "from": [from], "topics": topics, "failback": failback });
        let action = |name: &str| (format!("POST mirrors/{MIRROR}/{name}"), Value::Null);
        let partitions = |name: &str| local.topics.get(name).map_or(1, |topic| topic.partitions);
        // The CLI prints the `local_records` of these topics, which the previous step has checked.
        let counted =
            local.statuses.iter().filter_map(|status| Some((status, local.topics.get(&status.topic)?)));
        let (mut renamed, mut deleted) = (Vec::new(), Vec::new());
        let (request_line, body) = match step {
            OperatorStep::Create(topics) => ("POST mirrors".to_owned(), mirror(topics, false)),
            OperatorStep::Failback(topics) => {
                if let Ok(preview) = self.send(side, "POST mirrors?dry_run=true", mirror(topics, true)).await
                {
                    let warnings = preview["warnings"].as_array().unwrap();
                    renamed.extend(
                        warnings.iter().map(|text| self.check_rename_warning(side, text.as_str().unwrap())),
                    );
                }
                ("POST mirrors".to_owned(), mirror(topics, true))
            }
            OperatorStep::Update(topics) => (format!("PATCH mirrors/{MIRROR}"), json!({ "topics": topics })),
            OperatorStep::Pause => action("pause"),
            OperatorStep::Resume => action("resume"),
            OperatorStep::Cancel => action("cancel"),
            OperatorStep::Failover => action("failover"),
            OperatorStep::Switchover { force } => return self.begin_switchover(side, force).await,
            OperatorStep::Resync => {
                let stopped = counted.filter(|(status, _)| status.state == MirrorTopicHealth::Stopped);
                renamed.extend(stopped.map(|(_, topic)| topic.id));
                action("resync")
            }
            OperatorStep::Delete { topics } => {
                deleted.extend(
                    counted
                        .filter(|(_, topic)| topics && topic.role == TopicRole::Copy)
                        .map(|(_, topic)| topic.id),
                );
                (format!("DELETE mirrors/{MIRROR}?delete_topics={topics}"), Value::Null)
            }
            OperatorStep::Unseal(name) => (format!("POST topics/{name}/unseal"), Value::Null),
            OperatorStep::CreateTopic(name) => {
                ("POST topics".to_owned(), json!({ "name": name, "partitions": 1 }))
            }
            OperatorStep::DeleteTopic(name) => {
                deleted.extend(local.topics.get(name).map(|topic| topic.id));
                (format!("DELETE topics/{name}"), json!({}))
            }
            OperatorStep::UndeleteTopic(name) => (format!("POST topics/{name}/undelete"), json!({})),
            OperatorStep::AddPartition(name) => {
                (format!("PATCH topics/{name}"), json!({ "partitions": partitions(name) + 1 }))
            }
            OperatorStep::Write(name) => return self.write(side, name).await,
            OperatorStep::Stop => {
                self.clusters[side].take().unwrap().stop().await;
                return Ok(Value::Null);
            }
            OperatorStep::Start => {
                let (config, disk) = self.machines[side].clone();
                self.clusters[side] =
                    Some(TestCluster(vec![Box::pin(support::start_on(config, disk)).await.unwrap()]));
                return Ok(Value::Null);
            }
        };
        let response = self.send(side, &request_line, body).await?;
        self.confirmed_renames.extend(renamed);
        self.confirmed_deletions = BTreeSet::from_iter(deleted);
        Ok(response)
    }

    /// Does not wait for the end of the switchover, which never comes while the source is down.
    async fn begin_switchover(&self, side: usize, force: bool) -> StepResult {
        let mut images = self.cluster(side).api().mirrors.watch();
        let begun = images.wait_for(|image| {
            image.mirrors.all().any(|mirror| matches!(mirror.state, MirrorState::Switching { .. }))
        });
        tokio::select! {
            biased;
            () = begun.map(drop) => Ok(Value::Null),
            result = self.cluster(side).try_switchover(force) => result.map(|_| Value::Null).map_err(|error| error.message),
        }
    }

    async fn write(&mut self, side: usize, name: &str) -> StepResult {
        let topic = self.expected[side].topics.get(name).ok_or("the topic does not exist")?;
        let value = self.steps.to_string();
        let record = json!({ "topic": name, "partition": topic.partitions - 1, "value": value });
        let result = self.send(side, "POST messages", record).await;
        assert_eq!(result.is_ok(), topic.role == TopicRole::Writable, "{topic:?}: {result:?}");
        if result.is_ok() {
            self.expected[side].topics.get_mut(name).unwrap().values.insert(value.into());
        }
        result
    }

    /// Checks the counts in the warning of a failback, and returns the topic that it names.
    fn check_rename_warning(&self, side: usize, warning: &str) -> TopicId {
        let name = warning.split('"').nth(1).unwrap();
        let (local, source) = (&self.expected[side].topics[name], &self.expected[1 - side].topics[name]);
        let (local_only, total) =
            warning.rsplit_once(": ").and_then(|(_, counts)| counts.split_once(" of ")).expect(warning);
        assert_eq!(total, local.values.len().to_string(), "{warning}");
        // Topics that are related only through a third topic share more records than the broker knows.
        assert!(
            local_only.parse::<usize>().unwrap() >= local.values.difference(&source.values).count(),
            "{warning}"
        );
        assert_ne!(source.role, TopicRole::Sealed, "{warning}");
        local.id
    }

    async fn observe(&self) -> Result<[ClusterObservation; 2], String> {
        let registries = || -> Vec<_> {
            self.clusters
                .iter()
                .flatten()
                .map(|cluster| cluster.api().mirrors.watch().borrow().mirrors.clone())
                .collect()
        };
        let (mut observed, before) = (self.expected.clone(), registries());
        let running = || (0..2).filter(|side| self.is_running(*side));
        for side in running() {
            observed[side] =
                ClusterObservation::read(self.cluster(side)).await.ok_or("a partition is not ready")?;
        }
        if registries() != before {
            return Err("a mirror is changing".to_owned());
        }
        for side in running() {
            self.check_records(side, &observed[side])?;
            observed[side].check_status(self.is_running(1 - side).then_some(&observed[1 - side]))?;
        }
        Ok(observed)
    }

    fn check_records(&self, side: usize, observed: &ClusterObservation) -> Result<(), String> {
        for (name, old) in &self.expected[side].topics {
            let is_kept = match observed.topics.iter().find(|(_, topic)| topic.id == old.id) {
                Some((new_name, new)) => {
                    new.values.is_superset(&old.values)
                        && (new_name == name || self.confirmed_renames.contains(&old.id))
                }
                None => self.confirmed_deletions.contains(&old.id),
            };
            if !is_kept {
                return Err(format!(
                    "{name} lost records without a confirmation: {old:?} became {observed:?}"
                ));
            }
        }
        Ok(())
    }

    fn check_promotion(&self, side: usize, before: &ClusterObservation, step: OperatorStep) {
        let Some(mirror) = before.mirror.as_ref().filter(|mirror| mirror.state != MirrorState::Promoted)
        else {
            return;
        };
        if self.mirror_state(side) != Some(MirrorState::Promoted) {
            return;
        }
        let (target, source) = (&self.expected[side], &self.expected[1 - side]);
        if step == OperatorStep::Failover {
            assert!(target.statuses.iter().all(|status| status.lag_unknown), "{target:?}");
            return;
        }
        for (name, old) in source
            .topics
            .iter()
            .filter(|(name, old)| mirror.spec.covers(name) && old.role != TopicRole::Detached)
        {
            let new = &target.topics[name];
            assert_eq!(
                (old.role, new.role, &new.values),
                (TopicRole::Sealed, TopicRole::Writable, &old.values)
            );
        }
    }

    async fn check_diagnosis(&self, side: usize) {
        for (name, topic) in self.expected[side].topics.iter().filter(|(name, _)| !name.contains("diverged"))
        {
            let subject = format!("topic/{name}");
            let (subject, cause, command) = match (topic.role, self.expected[1 - side].role(name)) {
                (TopicRole::Writable, _) | (_, Some(TopicRole::Writable)) => continue,
                (TopicRole::Copy, Some(TopicRole::Sealed)) => {
                    ("cluster", "mirror-source-sealed", "`altair-cli mirror ")
                }
                (TopicRole::Copy, _) => (subject.as_str(), "mirror-", "mirror failover"),
                (TopicRole::Sealed, _) => (subject.as_str(), "topic-sealed", "mirror unseal"),
                (TopicRole::Detached, _) => (subject.as_str(), "topic-detached", "mirror unseal"),
            };
            let (address, path) =
                (rest::http(&self.cluster(side).0[0]), format!("/api/v1/explain/{subject}"));
            let explain = async || rest::get(address, &path).await.1["causes"].to_string();
            poll_until(explain, |causes| causes.contains(cause) && causes.contains(command)).await;
        }
    }
}
