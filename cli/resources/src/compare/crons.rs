//! Compares cron schedules. Files do not declare whether a schedule is paused.

use super::comparison::Comparison;
use crate::file_fields;
use crate::model::ResourceKind;
use crate::plan::{Operation, Phase, ResourceChange};

pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    for (name, cron) in &declared.crons {
        let (id, current) = (ResourceKind::Cron.id(name), state.resources.crons.get(name));
        let change =
            ResourceChange::from_fields(&id, current.map(file_fields::cron), file_fields::cron(cron));
        if !change.is_empty() {
            if comparison.topic_config(&cron.topic).is_none() {
                comparison.reject(
                    &id,
                    format!("its topic {} does not exist", cron.topic),
                    "declare the topic",
                );
            }
            let operation = Operation::PutCron { settings: cron.clone(), exists: current.is_some() };
            comparison.schedule(Phase::Crons, &id, operation);
        }
        comparison.record(change, None);
    }
}
