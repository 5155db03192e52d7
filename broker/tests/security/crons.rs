//! The permissions, quotas and audit entries of cron schedules.

use api::{AclOperation, ClaimBatch, ClaimKind, CronSettings, Quota, QuotaKind, ResourceKind};
use wire::error_code::ErrorCode;

use super::audit_log::wait_for_entry;
use super::authorization_matrix::create_topic;
use super::sample_requests::{TOPIC, sample_cron};
use super::{allow_acl, broker_context, cert_principal, context_for, start};

#[tokio::test(flavor = "multi_thread")]
async fn changes_need_write_and_are_audited_and_contents_need_read() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let acls = [("writer", AclOperation::Write), ("reader", AclOperation::Read)];
    let acls = acls.map(|(user, permission)| allow_acl(user, permission, ResourceKind::Topic, TOPIC));
    let own = [AclOperation::Read, AclOperation::Write]
        .map(|permission| allow_acl("writer", permission, ResourceKind::Topic, "own"));
    api.access.alter_acls(&broker_context(), [acls, own].concat(), true).await.unwrap();
    let [writer, reader, eve] = ["writer", "reader", "eve"].map(|user| context_for(cert_principal(user)));
    let (crons, name) = (&api.queues, || "c".to_owned());
    let settings = CronSettings { value: Some(b"planted".repeat(2_000)), ..sample_cron() };

    let created = crons.create_cron(&writer, name(), settings.clone(), false, false).await.unwrap();
    assert_eq!(created.cron.settings.value, None);
    assert_eq!(*crons.describe_cron(&reader, name()).await.unwrap().cron.settings, settings);
    assert!(crons.list_crons(&writer, String::new()).await.unwrap().crons.is_empty());
    let elsewhere = CronSettings { topic: "other".into(), ..sample_cron() };
    let own = CronSettings { topic: "own".into(), ..sample_cron() };
    let claim = ClaimBatch { owner: "o".into(), resources: vec![ClaimKind::Cron.named("c")] };
    for denied in [
        crons.describe_cron(&writer, name()).await.map(drop),
        crons.update_cron(&writer, name(), elsewhere, Vec::new(), false).await.map(drop),
        crons.update_cron(&writer, name(), own, vec!["topic".into()], true).await.map(drop),
        crons.update_cron(&reader, name(), settings, Vec::new(), false).await.map(drop),
        crons.pause_cron(&reader, name(), true).await.map(drop),
        crons.trigger_cron(&reader, name()).await.map(drop),
        crons.delete_cron(&reader, name(), false).await.map(drop),
        api.access.claim_resources(&reader, claim, false).await,
    ] {
        assert_eq!(denied.unwrap_err().code, ErrorCode::Denied);
    }
    assert_eq!(crons.describe_cron(&eve, name()).await.unwrap_err().code, ErrorCode::UnknownCron);

    let entry = wait_for_entry(api, |entry| entry["operation"] == "create_cron").await;
    assert_eq!((&entry["names"][0], &entry["after"]["schedule"]), (&"cron/c".into(), &"@yearly".into()));
    assert!(entry["after"].get("value").is_none(), "{entry}");

    let quota = Quota { produced: Some(1_024), ..Quota::new(QuotaKind::User, "writer".to_owned()) };
    api.access.set_quota(&broker_context(), quota.into()).await.unwrap();
    crons.trigger_cron(&writer, name()).await.unwrap();
    assert_eq!(crons.trigger_cron(&writer, name()).await.unwrap_err().code, ErrorCode::QuotaExceeded);
    broker.stop().await;
}
